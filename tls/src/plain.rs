//! The response of a TLS port to plaintext HTTP/2: a GOAWAY frame with `INADEQUATE_SECURITY` and a reason that clients
//! print.

/// An empty SETTINGS frame and the header of the GOAWAY frame.
const HEAD: [u8; 18] = [0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0];
const LENGTH_AT: usize = 11;
/// The last stream id (0) and the error code.
const INADEQUATE_SECURITY: [u8; 8] = [0, 0, 0, 0, 0, 0, 0, 0xc];

/// Encodes the response.
///
/// # Panics
/// If `reason` is longer than 247 bytes.
pub fn http2_refusal(reason: &str) -> Vec<u8> {
    let mut answer = HEAD.to_vec();
    answer[LENGTH_AT] = u8::try_from(INADEQUATE_SECURITY.len() + reason.len()).expect("a reason is short");
    answer.extend(INADEQUATE_SECURITY);
    answer.extend(reason.as_bytes());
    answer
}

/// Whether the first bytes of a connection are a response from [`http2_refusal`].
pub fn is_http2_refusal(first: &[u8]) -> bool {
    let head = first.get(..HEAD.len());
    let code = first.get(HEAD.len()..HEAD.len() + INADEQUATE_SECURITY.len());
    head.is_some_and(|head| head[..LENGTH_AT] == HEAD[..LENGTH_AT] && head[LENGTH_AT + 1..] == HEAD[LENGTH_AT + 1..])
        && code == Some(&INADEQUATE_SECURITY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http2_refusal_of_plaintext_is_recognized() {
        assert!(is_http2_refusal(&http2_refusal("use https://")));
        assert!(is_http2_refusal(&http2_refusal("")));
        assert!(!is_http2_refusal(b"") && !is_http2_refusal(&HEAD));
    }
}
