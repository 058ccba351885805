//! The join token that a coordinator generates if the user gives none. Each user has one, which outlives its run,
//! so that the workers of that user find it whichever coordinator they join.

use std::ffi::OsString;
use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::process::geteuid;

use super::{Token, TokenError};

/// Returns the files that may hold the token, in order of preference. The later ones are for a user without a writable
/// home directory. They ignore `TMPDIR`, which often differs between the shells and jobs of one user.
pub fn places(variable: impl Fn(&str) -> Option<OsString>) -> Vec<PathBuf> {
    let folder = |name| Some(PathBuf::from(variable(name)?)).filter(|path| path.is_absolute());
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")));
    let name = format!("finetune-join-token-{}", geteuid().as_raw());
    let shared = ["/tmp", "/dev/shm"].map(|folder| Path::new(folder).join(&name));
    let own = state.map(|state| state.join("finetune/join-token"));
    own.into_iter().chain(shared).collect()
}

/// Returns the token in the first of `places` that belongs to this user and is closed to all others.
pub fn find(places: &[PathBuf]) -> Option<Token> {
    places.iter().find_map(|path| read_private(path))
}

/// Like [`find`], but generates a token in the first usable place if there is none.
pub fn find_or_create(places: &[PathBuf]) -> Result<Token, TokenError> {
    if let Some(token) = find(places) {
        return Ok(token);
    }
    let (token, mut reasons) = (Token::random()?, Vec::new());
    for path in places {
        let created = create(path, &token);
        // Another coordinator may have been faster, and then its token counts.
        if let Some(token) = read_private(path) {
            return Ok(token);
        }
        let reason = created.map_or_else(|error| error.to_string(), |()| "not private".to_owned());
        reasons.push(format!("{}: {reason}", path.display()));
    }
    let reasons = reasons.join("; ");
    Err(TokenError(format!("cannot store a join token ({reasons})")))
}

fn read_private(path: &Path) -> Option<Token> {
    // In a shared directory, another user may have put a link or a pipe there.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    let found = file.metadata().ok()?;
    let is_private = found.uid() == geteuid().as_raw() && found.mode() & 0o077 == 0;
    is_private.then(|| Token::read_from(file, path).ok())?
}

/// Creates the complete file with mode 0600 in one step, and never replaces one.
fn create(path: &Path, token: &Token) -> io::Result<()> {
    let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)?;
    let mut file = tempfile::NamedTempFile::new_in(folder)?;
    writeln!(file, "{}", token.0)?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn the_home_directory_comes_first_if_there_is_one() {
        let of = |state: &str, home: &str| {
            places(|name| Some(if name == "HOME" { home } else { state }.into()))
        };
        assert_eq!(of("/s", "/u")[0], Path::new("/s/finetune/join-token"));
        let at_home = of("", "/u");
        assert_eq!(at_home[0], Path::new("/u/.local/state/finetune/join-token"));
        assert_eq!(of("s", ""), at_home[1..]);
        assert!(at_home[1].starts_with("/tmp"));
    }

    #[test]
    fn coordinators_that_start_together_get_one_private_token() {
        let folder = tempfile::tempdir().unwrap();
        let places = [folder.path().join("new/folder/token")];
        assert_eq!(find(&places), None);
        let tokens = std::thread::scope(|scope| {
            let threads = [(); 8].map(|()| scope.spawn(|| find_or_create(&places).unwrap()));
            threads.map(|thread| Some(thread.join().unwrap()))
        });
        assert_eq!(tokens, [(); 8].map(|()| find(&places)));
        assert_eq!(places[0].metadata().unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_place_that_is_unwritable_open_to_others_or_a_link_is_passed_over() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let known = Token::random().unwrap();
        for name in ["open", "target"] {
            create(&at(name), &known).unwrap();
        }
        std::fs::set_permissions(at("open"), PermissionsExt::from_mode(0o640)).unwrap();
        symlink(at("target"), at("link")).unwrap();
        let places = ["target/below-a-file", "open", "link", "usable"].map(at);
        let error = find_or_create(&places[..3]).unwrap_err().to_string();
        assert!(error.contains("below-a-file") && error.contains("link"));
        let token = find_or_create(&places).unwrap();
        assert_ne!(token, known);
        assert_eq!(Token::read(&at("usable")).unwrap(), token);
        assert_eq!(find(&places), Some(token));
    }
}
