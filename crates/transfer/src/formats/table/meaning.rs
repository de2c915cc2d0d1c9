//! Tells whether the text of one cell reads as a number, a unit, a rule or the label of a total.
//!
//! The answers only decide whether a row is suspect. They never change what is stored.

/// Longer text is none of these, apart from a rule.
const BYTES_MAX: usize = 64;
/// What spreadsheets and reports call a total, in lower case.
const TOTALS: &str = "total totals subtotal sub-total sum average summe gesamt gesamtsumme gesamtergebnis \
    zwischensumme insgesamt somme sous-total totale totales totaal eindtotaal suma soma summa totalt yhteensä razem \
    celkem összesen toplam итого итог всего разом σύνολο 合計 総計 小計 總計 合计 总计 小计 합계 총계 소계 المجموع";
/// Words that a label may have in addition.
const QUALIFIERS: &str = "grand sub overall general général geral generale общий";
/// Units, and the types that some programs list in their place, in lower case.
const UNITS: &str = "- – % ‰ # $ € £ ¥ ₹ usd eur gbp chf jpy cny inr cad aud euro euros dollars cents percent \
    mg g kg t lb lbs oz mm cm m km in ft mi m2 m² m3 m³ ml l ns us µs ms s sec min h hours d day days year years \
    seconds minutes b kb mb gb tb kib mib gib bytes °c °f ° k v a w kw kwh hz pa hpa kpa bar ppm mph rpm pcs pieces \
    each unit units count text string varchar int integer number numeric decimal float double";
const CURRENCIES: [char; 5] = ['$', '€', '£', '¥', '₹'];

fn is_among(word: &str, words: &str) -> bool {
    words.split(' ').any(|it| it == word)
}

/// The value of a formatted number, if its decimal mark is a point and if it is a comma.
pub(super) fn number(text: &str) -> Option<[f64; 2]> {
    let is_ornament = |c: char| c.is_whitespace() || c == '%' || CURRENCIES.contains(&c);
    let text = Some(text).filter(|it| it.len() <= BYTES_MAX)?.trim_matches(is_ornament);
    let sign = if text.starts_with(['-', '−', '(']) { -1.0 } else { 1.0 };
    let (mut digits, mut scales) = (None, [None::<f64>; 2]);
    for c in text.trim_start_matches(['-', '−', '+', '(']).trim_end_matches(')').chars() {
        match c {
            '0'..='9' => {
                digits = Some(digits.unwrap_or(0.0) * 10.0 + f64::from(c as u8 - b'0'));
                scales = scales.map(|scale| scale.map(|it| it * 10.0));
            }
            '.' => scales[0] = Some(1.0),
            ',' => scales[1] = Some(1.0),
            _ if c == '\'' || is_ornament(c) => {}
            _ => return None,
        }
    }
    digits.map(|digits| scales.map(|scale| sign * digits / scale.unwrap_or(1.0)))
}

/// True for text like `(EUR)` or `[kg]`, but not for a JSON array or an accountant's negative number.
pub(super) fn is_bracketed(text: &str) -> bool {
    let within = |(open, close)| text.trim().strip_prefix(open)?.strip_suffix(close);
    [('(', ')'), ('[', ']'), ('（', '）')].into_iter().find_map(within).is_some_and(
        |inner: &str| {
            (1..=BYTES_MAX).contains(&inner.len())
                && !inner.contains(['"', ','])
                && number(inner).is_none()
        },
    )
}

pub(super) fn is_unit(text: &str) -> bool {
    let is_listed = |text: String| {
        text.trim_start_matches("in ").split('/').all(|part| is_among(part.trim(), UNITS))
    };
    is_bracketed(text) || (text.len() <= BYTES_MAX && is_listed(text.trim().to_lowercase()))
}

/// True for text that has only the characters with which people and programs draw lines.
pub(super) fn is_drawn(text: &str) -> bool {
    text.chars().all(|c| " -=_+:*~|–—".contains(c) || ('─'..='╿').contains(&c))
}

/// True for the last line of psql and sqlcmd, such as `(2 rows)`.
pub(super) fn is_row_count(text: &str) -> bool {
    let parts = text.trim().strip_prefix('(').and_then(|it| it.split_once(" row"));
    parts.is_some_and(|(count, rest)| count.parse::<u64>().is_ok() && rest.ends_with(')'))
}

/// How much a cell looks like the label of a total.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Label {
    None,
    /// `North total`, but also `Total Recall`.
    Within,
    /// `total`, which is a common name for a key.
    LowerCase,
    /// `Total`, `Grand total:` or `TOTAL (EUR)`.
    Whole,
}

pub(super) fn label(text: &str) -> Label {
    let is_identifier =
        text.contains(|c: char| c.is_ascii_digit() || c == '/') && !text.contains(' ');
    if text.len() > BYTES_MAX || is_identifier {
        return Label::None;
    }
    let lower = text.to_lowercase();
    let words = lower.split(['(', '（']).next().unwrap_or_default().split_whitespace();
    let mut words = words
        .map(|word| word.trim_matches([':', '：', '*', '.', ',', '=', '-']))
        .filter(|word| !word.is_empty());
    if !words.clone().any(|word| is_among(word, TOTALS)) {
        Label::None
    } else if !words.all(|word| is_among(word, TOTALS) || is_among(word, QUALIFIERS)) {
        Label::Within
    } else if text.trim_start().starts_with(char::is_lowercase) {
        Label::LowerCase
    } else {
        Label::Whole
    }
}
