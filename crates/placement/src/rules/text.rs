//! The text of a rule, such as `prefix=eu/ voters=eu:2,us:2,1 non_voters=ap:1 leaders=eu,us`.

use std::collections::BTreeMap;
use std::fmt;

use cribwork_types::namespace::Name;

use super::rule::{Keys, Quota, Rule};
use crate::locality::overlap;

/// The name of the rule that names no keys.
const DEFAULT: &str = "default";
const FIELDS: [&str; 5] = ["prefix", "namespace", "voters", "non_voters", "leaders"];
const NAME_BYTES_MAX: usize = 32;
const PREFIX_BYTES_MAX: usize = 256;
const PLACE_BYTES_MAX: usize = 64;
/// Maximum number of places in a list, and of voters or non-voters in a rule.
const COUNT_MAX: usize = 5;
/// Above the length of any rule within the other limits.
const TEXT_BYTES_MAX: usize = 2048;

impl Rule {
    /// Parses the rule `name`.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(name: &str, text: &str) -> Result<Self, String> {
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(format!("a name has 1 to {NAME_BYTES_MAX} letters, digits and _"));
        }
        let fields = fields(text)?;
        let list = |field| fields.get(field).into_iter().flat_map(|list| list.split(','));
        let (mut voters, mut voter_count) = (Vec::new(), 0);
        for item in list("voters") {
            let placed = item.parse::<usize>().is_err().then(|| quota(item)).transpose()?;
            voter_count += placed.as_ref().map_or_else(|| count(item), |it| Ok(it.count))?;
            voters.extend(placed);
        }
        let rule = Self {
            name: name.to_owned(),
            keys: keys(name, &fields)?,
            voter_count,
            voters,
            non_voters: list("non_voters").map(quota).collect::<Result<_, _>>()?,
            leaders: list("leaders").map(place).collect::<Result<_, _>>()?,
        };
        rule.check()?;
        Ok(rule)
    }

    /// Rejects a rule that no cluster could meet.
    fn check(&self) -> Result<(), String> {
        if !matches!(self.voter_count, 3 | 5) {
            return Err(format!("the voters must add up to 3 or 5, not {}", self.voter_count));
        }
        let non_voters: usize = self.non_voters.iter().map(|quota| quota.count).sum();
        if non_voters.max(self.leaders.len()) > COUNT_MAX {
            return Err(format!(
                "at most {COUNT_MAX} non-voters or places for leaders are allowed"
            ));
        }
        for quotas in [&self.voters, &self.non_voters] {
            check_disjoint(&quotas.iter().map(|quota| quota.place.clone()).collect::<Vec<_>>())?;
        }
        check_disjoint(&self.leaders)?;
        let may_vote = |place: &str| {
            self.free_voters() > 0 || self.voters.iter().any(|it| overlap(&it.place, place))
        };
        match self.leaders.iter().find(|place| !may_vote(place)) {
            Some(place) => Err(format!("a leader in {place} needs a voter there")),
            None => Ok(()),
        }
    }
}

fn fields(text: &str) -> Result<BTreeMap<&str, &str>, String> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("it is longer than {TEXT_BYTES_MAX} bytes"));
    }
    let mut fields = BTreeMap::new();
    for word in text.split_whitespace() {
        let Some((field, value)) = word.split_once('=').filter(|it| FIELDS.contains(&it.0)) else {
            return Err(format!("{word:?} starts with none of {}=", FIELDS.join("=, ")));
        };
        if fields.insert(field, value).is_some() {
            return Err(format!("{field} is given twice"));
        }
    }
    Ok(fields)
}

fn keys(name: &str, fields: &BTreeMap<&str, &str>) -> Result<Keys, String> {
    match (name, fields.get("prefix"), fields.get("namespace")) {
        (DEFAULT, None, None) => Ok(Keys::Default),
        (DEFAULT, ..) => Err(format!("the rule {DEFAULT} takes no prefix or namespace")),
        (_, Some(text), None) => prefix(text).map(Keys::Prefix),
        (_, None, Some(text)) => {
            text.parse::<Name>().map(Keys::Namespace).map_err(|error| error.to_string())
        }
        _ => Err(format!("every rule but {DEFAULT} needs either a prefix or a namespace")),
    }
}

fn prefix(text: &str) -> Result<Vec<u8>, String> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| Some((digit(&pair[0])? * 16 + digit(pair.get(1)?)?) as u8);
    let prefix: Option<Vec<u8>> = match text.strip_prefix("0x") {
        Some(digits) => digits.as_bytes().chunks(2).map(byte).collect(),
        None => Some(text.as_bytes().to_vec()),
    };
    let prefix = prefix.ok_or("after 0x, a prefix has pairs of hexadecimal digits")?;
    if !(1..=PREFIX_BYTES_MAX).contains(&prefix.len()) {
        return Err(format!("a prefix has 1 to {PREFIX_BYTES_MAX} bytes"));
    }
    match prefix.starts_with(&[0xFF; 8]) {
        true => Err("prefixes that start with eight 0xFF bytes are reserved".to_owned()),
        false => Ok(prefix),
    }
}

fn count(text: &str) -> Result<usize, String> {
    let count = text.parse().ok().filter(|count| (1..=COUNT_MAX).contains(count));
    count.ok_or_else(|| format!("{text:?} is not a number from 1 to {COUNT_MAX}"))
}

fn place(text: &str) -> Result<String, String> {
    let is_printable = text.bytes().all(|byte| byte.is_ascii_graphic());
    match is_printable && (1..=PLACE_BYTES_MAX).contains(&text.len()) {
        true => Ok(text.to_owned()),
        false => Err(format!("{text:?} is not a place of 1 to {PLACE_BYTES_MAX} ASCII characters")),
    }
}

fn quota(text: &str) -> Result<Quota, String> {
    let malformed = || format!("{text:?} is not PLACE:COUNT, such as eu:2");
    let (name, number) = text.rsplit_once(':').ok_or_else(malformed)?;
    Ok(Quota { place: place(name)?, count: count(number)? })
}

fn check_disjoint(places: &[String]) -> Result<(), String> {
    for (at, place) in places.iter().enumerate() {
        if let Some(other) = places[..at].iter().find(|other| overlap(other, place)) {
            return Err(format!("{other} and {place} overlap: name only one of them"));
        }
    }
    Ok(())
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.keys {
            Keys::Default => {}
            Keys::Namespace(name) => write!(f, "namespace={name} ")?,
            Keys::Prefix(it) if it.iter().all(u8::is_ascii_graphic) && !it.starts_with(b"0x") => {
                write!(f, "prefix={} ", String::from_utf8_lossy(it))?;
            }
            Keys::Prefix(prefix) => {
                f.write_str("prefix=0x")?;
                prefix.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
                f.write_str(" ")?;
            }
        }
        let items = |quotas: &[Quota]| -> Vec<String> {
            quotas.iter().map(|quota| format!("{}:{}", quota.place, quota.count)).collect()
        };
        let (mut voters, free) = (items(&self.voters), self.free_voters());
        voters.extend((free > 0).then(|| free.to_string()));
        write!(f, "voters={}", voters.join(","))?;
        for (field, list) in [("non_voters", &items(&self.non_voters)), ("leaders", &self.leaders)]
        {
            if !list.is_empty() {
                write!(f, " {field}={}", list.join(","))?;
            }
        }
        Ok(())
    }
}
