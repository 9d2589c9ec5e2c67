//! The identity under which the gateway acts where there is no caller to identify.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_common::text;
use quorate_sidecar::internal::gateway::{Host, Principal, Rejection};
use tokio::time::Instant;

use crate::error::ApiError;

const RELOAD_AFTER: Duration = Duration::from_secs(5);
const WARNING: &str = "gateway token";

#[derive(Debug, thiserror::Error)]
#[error("failed to read --gateway-token-file {}: {source}; make it a readable file with a token from `quorate access token`", path.display())]
pub(crate) struct TokenFileError {
    path: PathBuf,
    #[source]
    source: io::Error,
}

/// A program on this machine, with the token in `--gateway-token-file` if that is set.
pub(crate) struct LocalToken {
    host: Host,
    file: Option<PathBuf>,
    state: Mutex<State>,
}

struct State {
    token: Option<String>,
    read_at: Instant,
    /// The result of the last identification since `read_at`.
    identified: Option<Result<Principal, Rejection>>,
}

impl LocalToken {
    pub(crate) async fn load(host: Host, file: Option<PathBuf>) -> Result<Self, TokenFileError> {
        let token = match &file {
            Some(file) => Some(read(file).await?),
            None => None,
        };
        Ok(Self { host, file, state: Mutex::new(State { token, read_at: Instant::now(), identified: None }) })
    }

    pub(crate) async fn principal(&self) -> Result<Principal, ApiError> {
        if let Some(file) = self.file.as_ref().filter(|_| self.claim_reload()) {
            // The file may be missing for a moment while it is replaced. The previous token then stays in use.
            let token = read(file).await.ok();
            let mut state = self.state.lock();
            state.token = token.or(state.token.take());
            state.identified = None;
        }
        let mut state = self.state.lock();
        let is_current = |identified: &Result<Principal, Rejection>| match identified {
            Ok(principal) => self.host.is_valid(principal),
            Err(rejection) => !matches!(rejection, Rejection::NotReady(_)),
        };
        let identified = state.identified.take().filter(is_current).unwrap_or_else(|| {
            let identified = self.host.local_principal(state.token.as_deref());
            let is_invalid = matches!(identified, Err(Rejection::Unauthenticated(_)));
            let warning = "the token in --gateway-token-file is not valid; issue a new one with `quorate access token`";
            self.host.set_warning(WARNING, is_invalid.then(|| warning.into()));
            identified
        });
        Ok(state.identified.insert(identified).clone()?)
    }

    /// Returns `true` to one caller per period.
    fn claim_reload(&self) -> bool {
        let mut state = self.state.lock();
        let is_due = state.read_at.elapsed() >= RELOAD_AFTER;
        if is_due {
            state.read_at = Instant::now();
        }
        is_due
    }
}

pub(crate) async fn read(path: &Path) -> Result<String, TokenFileError> {
    let failed = |source| TokenFileError { path: path.to_owned(), source };
    let bytes = tokio::fs::read(path).await.map_err(failed)?;
    let text = text::decode(&bytes).map_err(|error| failed(error.into()))?;
    match text.trim() {
        "" => Err(failed(io::Error::new(io::ErrorKind::InvalidData, "the file is empty"))),
        token => Ok(token.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[quorate_testkit::test]
    async fn token_file_is_decoded_or_rejected_without_its_contents() {
        let file = tempfile::NamedTempFile::new().unwrap();

        std::fs::write(&file, "\u{feff}hunter2\r\n").unwrap();
        assert_eq!(read(file.path()).await.unwrap(), "hunter2");

        std::fs::write(&file, b"hunter2\xe9").unwrap();
        let error = read(file.path()).await.unwrap_err().to_string();
        assert!(error.contains("line 1 is not valid UTF-8 text") && !error.contains("hunter2"), "{error}");
    }
}
