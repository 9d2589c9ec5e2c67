//! Converts the error responses that axum creates. axum does not mark them, so they are recognized by their content.

use axum::{
    body::{Body, HttpBody, to_bytes},
    http::{
        StatusCode,
        header::{ALLOW, CONTENT_LENGTH, CONTENT_TYPE},
    },
    response::{IntoResponse, Response},
};

use crate::Problem;

/// The status and the start of the text of each rejection by an extractor.
const REJECTIONS: [(u16, &str); 16] = [
    (400, "Failed to buffer the request body"),
    (400, "Failed to deserialize form"),
    (400, "Failed to deserialize query string"),
    (400, "Failed to parse the request body as JSON"),
    (400, "Invalid `boundary` for `multipart/form-data`"),
    (400, "Invalid URL: "),
    (400, "Request body didn't contain valid UTF-8"),
    (413, "Failed to buffer the request body"),
    (415, "Expected request with `Content-Type: "),
    (415, "Form requests must have `Content-Type: "),
    (422, "Failed to deserialize form body"),
    (422, "Failed to deserialize the JSON body"),
    (500, "Missing request extension"),
    (500, "No paths parameters found"),
    (500, "Unsupported type `"),
    (500, "Wrong number of path arguments"),
];
const TEXT_BYTES_MAX: u64 = 64 * 1024;

/// Replaces the body of a rejection with a problem, and returns any other response unchanged.
pub(super) async fn into_problem(response: Response, has_route: bool) -> Response {
    let (mut head, body) = response.into_parts();
    let status = head.status;
    let size = body.size_hint().exact();
    let is_short_text = size.is_some_and(|size| size <= TEXT_BYTES_MAX)
        && head.headers.get(CONTENT_TYPE).is_some_and(|value| value == "text/plain; charset=utf-8");
    // axum adds `Content-Length` and `Allow` to its own responses after this middleware.
    let is_bare = size == Some(0) && !head.headers.contains_key(CONTENT_LENGTH) && !head.headers.contains_key(ALLOW);
    let problem = match status {
        StatusCode::NOT_FOUND if is_bare && !has_route => Problem::new(status, "no route matches this path"),
        StatusCode::METHOD_NOT_ALLOWED if is_bare => Problem::new(status, "this path does not support the method"),
        _ if is_short_text && REJECTIONS.iter().any(|&(code, _)| status == code) => {
            match to_bytes(body, usize::MAX).await {
                Ok(bytes) if is_rejection(status, &bytes) => {
                    let text = String::from_utf8_lossy(&bytes).into_owned();
                    // A 500 describes a mistake in the service's code.
                    if status.is_server_error() { Problem::from(text) } else { Problem::new(status, text) }
                }
                Ok(bytes) => return Response::from_parts(head, Body::from(bytes)),
                Err(error) => Problem::from(error),
            }
        }
        _ => return Response::from_parts(head, body),
    };
    // Keep the headers of other middleware, such as those for CORS.
    head.headers.remove(CONTENT_LENGTH);
    head.headers.remove(CONTENT_TYPE);
    (head.headers, problem).into_response()
}

fn is_rejection(status: StatusCode, body: &[u8]) -> bool {
    REJECTIONS.iter().any(|&(code, text)| status == code && body.starts_with(text.as_bytes()))
}
