//! Helpers for node paths.

use quorate::Client;
pub(crate) use quorate::internal::path::{check as validate, join, name};

/// Returns the parent of a path. The root is its own parent.
pub(crate) fn parent(path: &str) -> &str {
    match path.rfind('/') {
        Some(0) | None => "/",
        Some(at) => &path[..at],
    }
}

/// Makes the creation of a node idempotent: a node that already exists is not an error.
pub(crate) fn or_exists<T>(created: quorate::Result<T>) -> quorate::Result<()> {
    match created {
        Ok(_) | Err(quorate::Error::NodeExists { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the subtrees at or below `root` that the client may read. Fails with `NoAuth` if there are none.
pub(crate) async fn readable_subtrees(client: &Client, root: &str) -> quorate::Result<Vec<String>> {
    let subtrees = client.readable(root).await?.subtrees;
    if subtrees.is_empty() { Err(quorate::internal::read_denial(client, root).await) } else { Ok(subtrees) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_and_name_are_the_inverse_of_join() {
        for (path, above, last) in [("/a/b", "/a", "b"), ("/a", "/", "a"), ("/", "/", "")] {
            assert_eq!((parent(path), name(path)), (above, last));
            assert_eq!(join(above, last), path);
        }
    }
}
