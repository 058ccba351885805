//! Reloads the join token. Its file is read for each new connection, so it can be rotated during a run.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use common::token::{Token, TokenAcceptor};

#[derive(Debug)]
pub(in crate::rpc) struct TokenReloader {
    /// `None` for a generated token.
    file: Option<PathBuf>,
    loaded: Mutex<(Token, TokenAcceptor)>,
}

impl TokenReloader {
    pub(in crate::rpc) fn new(token: Token, file: Option<PathBuf>) -> anyhow::Result<Self> {
        let acceptor = TokenAcceptor::new(&token)?;
        let loaded = Mutex::new((token, acceptor));
        Ok(Self { file, loaded })
    }

    /// Returns the acceptor for a new handshake. While the file is missing or invalid, its last token holds.
    pub(in crate::rpc) fn current(&self) -> TokenAcceptor {
        let read = self.file.as_ref().and_then(|file| Token::read(file).ok());
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(token) = read.filter(|token| *token != loaded.0)
            && let Ok(acceptor) = TokenAcceptor::new(&token)
        {
            *loaded = (token, acceptor);
            tracing::info!(target: "coordinator::rpc::transport::token_reload", "the join token was renewed");
        }
        loaded.1.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_new_token_is_taken_over_and_an_invalid_one_is_not() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
        let reloader = TokenReloader::new(Token::random().unwrap(), Some(path.to_owned())).unwrap();
        let token_after = |text: &str| {
            std::fs::write(path, text).unwrap();
            reloader.current();
            reloader.loaded.lock().unwrap().0.clone()
        };
        let renewed = token_after("0123456789abcdefghij");
        assert_eq!(renewed, Token::read(path).unwrap());
        assert_eq!(token_after("short"), renewed);
    }
}
