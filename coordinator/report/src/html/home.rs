//! Keeps the user's home directory out of reports, which are passed on to others, by writing it as `~`.

use std::path::{Path, PathBuf};

use input::text::quoted;

use super::markup::Html;

/// Returns the user's home directory, unless it is the root directory, as in some containers.
pub(super) fn directory() -> Option<PathBuf> {
    let home: PathBuf = std::env::home_dir()?.components().collect();
    (home.is_absolute() && home.parent().is_some()).then_some(home)
}

/// Replaces `home` by `~` wherever a path in the text of the HTML `document` starts with it.
pub(super) fn abbreviate(document: String, home: Option<&Path>) -> String {
    let Some(home) = home else {
        return document;
    };
    let home = Html::of("{}", &[&home.display()]).into_string();
    // `+` keeps Base64 data intact, and `<` closing tags.
    let is_in_name = |letter: char| letter.is_alphanumeric() || "._-+<".contains(letter);
    let (mut short, mut copied) = (String::with_capacity(document.len()), 0);
    for (start, _) in document.match_indices(&home) {
        let (before, after) = (&document[..start], &document[start + home.len()..]);
        let starts_path = !before.ends_with(is_in_name) && !before.ends_with('/');
        if starts_path && (after.starts_with('<') || !after.starts_with(is_in_name)) {
            short.push_str(&before[copied..]);
            short.push('~');
            copied = start + home.len();
        }
    }
    short + &document[copied..]
}

/// Quotes `path` for a shell. The `~` of a path in `home` stays outside the quotes, so that the shell expands it.
pub(super) fn shell_word(path: &Path, home: Option<&Path>) -> String {
    match home.and_then(|home| path.strip_prefix(home).ok()) {
        Some(rest) => format!("~/{}", quoted(&rest.to_string_lossy())),
        None => quoted(&path.to_string_lossy()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_paths_in_the_home_directory_are_abbreviated() {
        let short = |text: &str, home: &str| abbreviate(text.to_owned(), Some(Path::new(home)));
        let text = "<td>/home/o&#39;neil/a.pth</td> in /home/o&#39;neil</p>";
        assert_eq!(short(text, "/home/o'neil"), "<td>~/a.pth</td> in ~</p>");
        for kept in ["/main2/a", "/data/main/a", "</main>", "AA+/main/AA"] {
            assert_eq!(short(kept, "/main"), kept);
        }
        let word = |path| shell_word(Path::new(path), Some(Path::new("/home/a")));
        assert_eq!(word("/home/a/my run"), "~/'my run'");
        assert_eq!(word("/home/ab/run"), "/home/ab/run");
    }
}
