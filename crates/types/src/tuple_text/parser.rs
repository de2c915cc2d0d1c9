//! Turns the notation of a tuple into its key.

use super::{
    BYTES, DEPTH_MAX, DOUBLE, ESCAPE, FALSE, FLOAT, INTEGER_ZERO, NESTED, NULL, SIGN, STRING, TRUE,
    UUID, UUID_BYTES, flip, put_escaped,
};

/// What is wrong with a text.
type Why = &'static str;

const NO_ELEMENT: Why = "an element must be a string in quotes, a number, True, False or None";
const BAD_ESCAPE: Why = "a backslash must start an escape, such as \\\\, \\n or \\x00";

/// The key that `text` names. It must be nothing but a tuple of at least one element, and perhaps `+0x` and more bytes.
///
/// # Errors
/// Why it is no tuple.
pub fn parse(text: &str) -> Result<Vec<u8>, Why> {
    let rest = text.strip_prefix('(').ok_or("a tuple must start with (")?;
    let mut parser = Parser { rest, key: Vec::new() };
    parser.elements(1)?;
    if parser.key.is_empty() {
        return Err("a key needs at least one element");
    }
    if !parser.rest.is_empty() {
        let more = (parser.skip("+") && parser.skip("0x")).then(|| from_hex(parser.rest));
        parser.key.extend(more.flatten().ok_or("only +0x and more bytes may follow a tuple")?);
    }
    Ok(parser.key)
}

fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let digit = |c: &u8| char::from(*c).to_digit(16).map(|value| value as u8);
    let pair = |pair: &[u8]| Some(digit(pair.first()?)? << 4 | digit(pair.get(1)?)?);
    digits.as_bytes().chunks(2).map(pair).collect()
}

struct Parser<'t> {
    rest: &'t str,
    key: Vec<u8>,
}

impl<'t> Parser<'t> {
    fn skip(&mut self, token: &str) -> bool {
        self.rest.trim_start().strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    /// Reads the rest of a tuple, after its opening parenthesis.
    fn elements(&mut self, depth: usize) -> Result<(), Why> {
        let mut is_first = true;
        while !self.skip(")") {
            self.element(depth)?;
            if !self.skip(",") {
                self.close()?;
                return if is_first {
                    Err("a single element needs a comma after it")
                } else {
                    Ok(())
                };
            }
            is_first = false;
        }
        Ok(())
    }

    fn close(&mut self) -> Result<(), Why> {
        self.skip(")").then_some(()).ok_or("a comma or ) must follow each element")
    }

    fn element(&mut self, depth: usize) -> Result<(), Why> {
        if self.skip("(") {
            if depth == DEPTH_MAX {
                return Err("too many tuples are within each other");
            }
            self.key.push(NESTED);
            self.elements(depth + 1)?;
            self.key.push(NULL);
            return Ok(());
        }
        match self.word() {
            "" => self.put_string(STRING)?,
            "b" => self.put_string(BYTES)?,
            "None" if depth > 1 => self.key.extend([NULL, ESCAPE]),
            "None" => self.key.push(NULL),
            "False" => self.key.push(FALSE),
            "True" => self.key.push(TRUE),
            "UUID" if self.skip("(") => {
                let text = String::from_utf8(self.string(STRING)?).unwrap_or_default();
                let id = from_hex(&text.replace('-', "")).filter(|id| id.len() == UUID_BYTES);
                self.key.push(UUID);
                self.key.extend(id.ok_or("a UUID has 32 hexadecimal digits")?);
                self.close()?;
            }
            "Float32" if self.skip("(") => {
                let number: f32 = self.word().parse().map_err(|_| NO_ELEMENT)?;
                self.put_float(FLOAT, number.to_be_bytes());
                self.close()?;
            }
            word => self.put_number(word)?,
        }
        Ok(())
    }

    fn word(&mut self) -> &'t str {
        let text = self.rest.trim_start();
        let end = text.find(|c: char| !c.is_ascii_alphanumeric() && !"+-.".contains(c));
        let (word, rest) = text.split_at(end.unwrap_or(text.len()));
        self.rest = rest;
        word
    }

    fn put_number(&mut self, word: &str) -> Result<(), Why> {
        let digits = word.strip_prefix(['-', '+']).unwrap_or(word);
        if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            let number: f64 = word.parse().map_err(|_| NO_ELEMENT)?;
            self.put_float(DOUBLE, number.to_be_bytes());
            return Ok(());
        }
        let magnitude: u64 = digits.parse().map_err(|_| "an integer can have at most 64 bits")?;
        let bytes = &magnitude.to_be_bytes()[magnitude.leading_zeros() as usize / 8..];
        if word.starts_with('-') {
            self.key.push(INTEGER_ZERO - bytes.len() as u8);
            self.key.extend(bytes.iter().map(|byte| !byte));
        } else {
            self.key.push(INTEGER_ZERO + bytes.len() as u8);
            self.key.extend(bytes);
        }
        Ok(())
    }

    fn put_float<const N: usize>(&mut self, code: u8, digits: [u8; N]) {
        self.key.push(code);
        self.key.extend(flip(digits, digits[0] >= SIGN));
    }

    fn put_string(&mut self, code: u8) -> Result<(), Why> {
        let bytes = self.string(code)?;
        self.key.push(code);
        put_escaped(&mut self.key, &bytes);
        self.key.push(NULL);
        Ok(())
    }

    /// Reads text in either kind of quotes. `\xff` is one byte if `code` is that of bytes, and otherwise a character.
    fn string(&mut self, code: u8) -> Result<Vec<u8>, Why> {
        let quote = self.next().filter(|c| matches!(c, '"' | '\'')).ok_or(NO_ELEMENT)?;
        let mut bytes = Vec::new();
        loop {
            let c = match self.next().ok_or("a string lacks its closing quote")? {
                c if c == quote => return Ok(bytes),
                '\\' if code == BYTES => {
                    bytes.push(self.escape().and_then(|c| c.try_into().ok()).ok_or(BAD_ESCAPE)?);
                    continue;
                }
                '\\' => self.escape().ok_or(BAD_ESCAPE)?,
                c => c,
            };
            bytes.extend(c.encode_utf8(&mut [0; 4]).bytes());
        }
    }

    fn escape(&mut self) -> Option<char> {
        let length = match self.next()? {
            'n' => return Some('\n'),
            'r' => return Some('\r'),
            't' => return Some('\t'),
            c @ ('\\' | '"' | '\'') => return Some(c),
            'x' => 2,
            'u' => 4,
            'U' => 8,
            _ => return None,
        };
        let (digits, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        char::from_u32(from_hex(digits)?.iter().fold(0, |code, byte| code << 8 | u32::from(*byte)))
    }
}
