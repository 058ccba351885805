//! Wraps the lines of the default console, without splitting anything that a user may paste.

/// The most columns of a line, unless a path or a command is longer.
pub(super) const WIDTH: usize = 100;

/// Wraps each line of `text`, except for indented ones, which are rows of a table or commands.
pub(super) fn wrapped(text: &str) -> String {
    let wrap = |line: &str| {
        if line.starts_with(' ') {
            line.to_owned()
        } else {
            fill("", line, 2)
        }
    };
    text.split('\n').map(wrap).collect::<Vec<_>>().join("\n")
}

/// Appends `text` to `start`, and continues it on further lines below its own beginning.
pub(super) fn hanging(start: &str, text: &str) -> String {
    fill(start, text, columns(start))
}

fn fill(start: &str, text: &str, indent: usize) -> String {
    let mut filled = start.to_owned();
    let mut width = columns(start);
    for (index, phrase) in phrases(text).iter().enumerate() {
        if index > 0 && width + 1 + columns(phrase) > WIDTH {
            filled += &format!("\n{:indent$}", "");
            width = indent;
        } else if index > 0 {
            filled.push(' ');
            width += 1;
        }
        filled += phrase;
        width += columns(phrase);
    }
    filled
}

fn columns(text: &str) -> usize {
    text.chars().count()
}

/// Splits `text` at those spaces at which a line may end.
fn phrases(text: &str) -> Vec<String> {
    let mut phrases: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match phrases.last_mut() {
            Some(phrase) if continues(phrase, word) => *phrase += &format!(" {word}"),
            _ => phrases.push(word.to_owned()),
        }
    }
    phrases
}

/// Returns whether `word` must stay on the line of the `phrase` before it.
fn continues(phrase: &str, word: &str) -> bool {
    let is_open = |quote: char| phrase.matches(quote).count() % 2 == 1;
    let in_command = is_open('`');
    // Elsewhere in a word, a single quote is an apostrophe.
    let in_quotes = (phrase.starts_with('\'') && is_open('\'')) || is_open('"');
    let last = phrase.rsplit(' ').next().unwrap_or_default();
    let has_ended = last.ends_with([',', ';', ':', ')', '`']);
    let is_value_of_flag = last.trim_start_matches('(').starts_with("--") && !has_ended;
    let in_path = last.contains('/') && word.contains('/') && !has_ended;
    in_command || in_quotes || is_value_of_flag || in_path || word.starts_with('%')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_breaks_between_words_and_continues_indented() {
        let full = format!("{}é", "word ".repeat(19) + "abcd");
        assert_eq!(wrapped(&full), full);
        assert_eq!(
            wrapped(&format!("{full} next\n")),
            format!("{full}\n  next\n")
        );
        let row = hanging("name  ", &full);
        assert!(row.ends_with(" word\n      abcdé"), "{row}");
    }

    #[test]
    fn what_a_user_may_paste_stays_on_one_line() {
        let long = format!("`coordinator {}`", "--resume runs/a ".repeat(9));
        for pasted in [
            "`coordinator --resume runs/a --epochs 4`,",
            "http://127.0.0.1:9095/metrics",
            "'my own photos/a cat.jpg'",
            "photos/my cats/1.jpg",
            "--layer-lr uniform=1e-2",
            "95.12 %",
            &long,
        ] {
            for before in 1..WIDTH {
                let text = wrapped(&format!("{} {pasted} the run's end", "x".repeat(before)));
                assert!(text.contains(pasted), "{text}");
                let fits = |line: &str| columns(line) <= WIDTH || line.trim() == long;
                assert!(text.lines().all(fits), "{text}");
            }
        }
        let command = format!("  coordinator {}", "predict ".repeat(20));
        assert_eq!(wrapped(&command), command);
    }
}
