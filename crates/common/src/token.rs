//! The join token: the secret that a coordinator shares with its workers. This module defines its format and
//! its file; the coordinator decides which connections need it.

pub mod generated;
mod handshake;

use std::fs::File;
use std::io::Read;
use std::path::Path;

pub use handshake::{READ_BUFFER_BYTES, TokenAcceptor, is_mismatch};

/// The minimum length of a token. A shorter one could be guessed.
pub const MIN_TOKEN_BYTES: usize = 16;
const MAX_TOKEN_BYTES: usize = 4096;

/// A token that is unreadable or invalid. The message does not quote it, since it may contain most of the secret.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TokenError(String);

/// A secret of [`MIN_TOKEN_BYTES`] to 4,096 visible ASCII characters. `Debug` hides it, and
/// there is no `Display`.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(String);

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Token(…)")
    }
}

impl Token {
    /// Parses a token, ignoring a byte order mark and surrounding whitespace. The error says what is wrong with it.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let text = text.trim_start_matches('\u{feff}').trim();
        let reason = if text.len() < MIN_TOKEN_BYTES {
            "is shorter than 16 bytes; `openssl rand -hex 32` makes a good one"
        } else if text.len() > MAX_TOKEN_BYTES {
            "is longer than 4096 bytes"
        } else if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            "must be one line of visible ASCII characters without spaces"
        } else {
            return Ok(Self(text.to_owned()));
        };
        Err(reason)
    }

    /// Generates a token from 32 random bytes.
    pub fn random() -> Result<Self, TokenError> {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes)
            .map_err(|error| TokenError(format!("cannot generate a join token: {error}")))?;
        Ok(Self(data_encoding::HEXLOWER.encode(&bytes)))
    }

    /// Returns the secret itself.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    pub fn read(path: &Path) -> Result<Self, TokenError> {
        let file = File::open(path).map_err(|error| unreadable(path, &error))?;
        Self::read_from(file, path)
    }

    fn read_from(file: File, path: &Path) -> Result<Self, TokenError> {
        let mut bytes = Vec::new();
        // Leave room for whitespace around the longest token.
        file.take(2 * MAX_TOKEN_BYTES as u64)
            .read_to_end(&mut bytes)
            .map_err(|error| unreadable(path, &error))?;
        Self::parse(&String::from_utf8_lossy(&bytes))
            .map_err(|reason| TokenError(format!("the join token in {} {reason}", path.display())))
    }
}

fn unreadable(path: &Path, error: &std::io::Error) -> TokenError {
    let name = path.display();
    TokenError(format!("cannot read the token file {name}: {error}"))
}

/// Whether other users may read the file. Group access is accepted if the file has another owner, because
/// Kubernetes grants access to a mounted Secret through its group.
pub fn open_to_others(path: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata(path).is_ok_and(|found| {
        let is_owner = found.uid() == rustix::process::geteuid().as_raw();
        is_open(found.mode(), is_owner)
    })
}

fn is_open(mode: u32, is_owner: bool) -> bool {
    mode & 0o004 != 0 || is_owner && mode & 0o040 != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_trimmed_and_what_is_none_is_refused_without_showing_it() {
        let token = Token::parse("\u{feff}  0123456789abcdef\n").unwrap();
        assert_eq!(token, Token::parse("0123456789abcdef").unwrap());
        assert!(!format!("{token:?}").contains("0123"));
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        for (text, reason) in [
            ("0123456789abcde", "shorter than 16 bytes"),
            ("", "shorter than 16 bytes"),
            ("0123456789 abcdef", "one line of visible ASCII"),
            ("0123456789\nabcdef", "one line of visible ASCII"),
            ("0123456789abcdé€", "one line of visible ASCII"),
            (&"x".repeat(4097), "longer than 4096"),
            (&"x".repeat(1 << 20), "longer than 4096"),
        ] {
            std::fs::write(&path, text).unwrap();
            let message = Token::read(&path).unwrap_err().to_string();
            assert!(message.contains(reason), "{message}");
            assert!(message.contains("token"), "{message}");
            assert!(message.contains(path.to_str().unwrap()), "{message}");
            assert!(text.is_empty() || !message.contains(text), "{message}");
        }
        let missing = Token::read(&folder.path().join("none")).unwrap_err();
        assert!(missing.to_string().contains("none: No such file"));
    }

    #[test]
    fn a_token_is_for_its_owner_or_a_group_that_this_process_is_in() {
        for (mode, is_owner, open) in [
            (0o600, true, false),
            (0o640, true, true),
            (0o604, true, true),
            (0o440, false, false),
            (0o444, false, true),
        ] {
            assert_eq!(is_open(mode, is_owner), open, "{mode:o} {is_owner}");
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(!open_to_others(file.path()));
        assert!(!open_to_others(Path::new("/no/such/token")));
    }
}
