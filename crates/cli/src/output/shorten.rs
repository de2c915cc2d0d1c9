//! Shortens the input that an error quotes. It works on whole messages, because libraries and nodes write many of them.

/// Length limits in bytes. A word's limit leaves room for a long path.
const WORD_MAX: usize = 256;
const LINE_MAX: usize = 1500;
/// What is kept of each end of a word, and of a line. The end of a line usually has the cause.
const WORD_KEPT: usize = 32;
const LINE_KEPT: usize = 240;

/// Leaves out the middle of overlong words and lines.
pub(crate) fn message(text: &str) -> String {
    let line = |line: &str| {
        let words: String =
            line.split_inclusive(' ').map(|it| ends(it, WORD_MAX, WORD_KEPT)).collect();
        ends(&words, LINE_MAX, LINE_KEPT)
    };
    text.split_inclusive('\n').map(line).collect()
}

fn ends(text: &str, max: usize, kept: usize) -> String {
    if text.len() <= max {
        return text.to_owned();
    }
    let (head, tail) = (text.floor_char_boundary(kept), text.ceil_char_boundary(text.len() - kept));
    format!("{}[... {} bytes ...]{}", &text[..head], tail - head, &text[tail..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_input_is_cut_and_the_cause_stays() {
        for input in ["ä".repeat(50_000), "a b".repeat(50_000)] {
            let short = message(&format!("size {input:?} is not valid\nnext\n"));
            assert!(short.len() < 600 && short.starts_with("size \""), "{short}");
            assert!(short.ends_with("\" is not valid\nnext\n"), "{short}");
        }
        assert_eq!(message("a  \"b\"\n\n c"), "a  \"b\"\n\n c");
    }
}
