//! The text of rules, and the keys that they cover.

use cribwork_types::namespace::Name;

use super::*;

fn rules(all: &[(&str, &str)]) -> Rules {
    Rules::new(all.iter().map(|(name, text)| Rule::parse(name, text).unwrap()).collect())
}

fn name_of<'r>(rules: &'r Rules, start: &[u8], end: &[u8]) -> &'r str {
    let span = KeyRange::new(start.to_vec(), end.to_vec());
    let range = RangeDescriptor { id: RangeId(1), span, ..RangeDescriptor::default() };
    rules.of(&range).map_or("", Rule::name)
}

#[test]
fn a_rule_is_printed_as_it_is_parsed() {
    for text in [
        "prefix=eu/ voters=eu:2,us/a:2,1 non_voters=ap:1 leaders=eu/a,us",
        "prefix=0x001b20 voters=3",
        "prefix=0x3078 voters=3",
        "namespace=k8s voters=5 leaders=eu",
    ] {
        assert_eq!(Rule::parse("a", text).unwrap().to_string(), text);
    }
}

#[test]
fn a_bad_rule_is_refused_with_its_reason() {
    for (name, text, why) in [
        ("a b", "prefix=a voters=3", "a name has"),
        ("a", "voters=3", "either a prefix or a namespace"),
        ("a", "prefix= voters=3", "1 to 256 bytes"),
        ("a", "prefix=0xé1 voters=3", "hexadecimal"),
        ("a", "prefix=0xffffffffffffffff voters=3", "reserved"),
        ("a", "namespace=K voters=3", "not a namespace's name"),
        ("default", "prefix=a voters=3", "takes no prefix"),
        ("default", "", "3 or 5, not 0"),
        ("default", "voters=1", "3 or 5, not 1"),
        ("default", "voters=eu:2,us:2", "3 or 5, not 4"),
        ("default", "voters=18446744073709551615,4", "from 1 to 5"),
        ("default", "voters=eu", "PLACE:COUNT"),
        ("default", "voters=3 voters=5", "twice"),
        ("default", "voter=3", "none of prefix="),
        ("default", "voters=eu:2,eu/a:1", "overlap"),
        ("default", "voters=3 non_voters=a:3,b:3", "at most 5"),
        ("default", "voters=3 leaders=\u{1b}", "not a place"),
        ("default", "voters=eu:3 leaders=us", "needs a voter there"),
    ] {
        let refused = Rule::parse(name, text).unwrap_err();
        assert!(refused.contains(why), "{text}: {refused}");
    }
}

#[test]
fn the_longest_prefix_applies_to_raw_and_transactional_keys() {
    let rules = rules(&[
        ("long", "prefix=tenant01/eu/ voters=3"),
        ("eight", "prefix=tenant01 voters=3"),
        ("short", "prefix=te voters=3"),
        ("last", "prefix=0xff voters=3"),
    ]);
    for (plain, name) in [
        (&b"td"[..], ""),
        (b"tea", "short"),
        (b"tenant01", "eight"),
        (b"tenant01/eu", "eight"),
        (b"tenant01/eu/", "long"),
        (b"tenant01/eu/a long key", "long"),
        (b"tenant01/eu0", "eight"),
        (b"tenant02/eu/a", "short"),
        (b"tfa", ""),
        (b"\xff\xffa", "last"),
    ] {
        for stored in [plain.to_vec(), key::encode(plain)] {
            let next = [&stored[..], &[0]].concat();
            assert_eq!(name_of(&rules, &stored, &next), name, "{}", stored.escape_ascii());
        }
    }
    assert!(rules.bounds().all(|bound| key::is_bound(bound) || key::is_raw_bound(bound)));
}

#[test]
fn a_namespace_s_rule_covers_its_head_and_segments_and_needs_no_split() {
    let rules = rules(&[("default", "voters=5"), ("k", "namespace=k8s voters=3")]);
    let [own, other] = ["k8s", "k8s2"].map(|name| name.parse::<Name>().unwrap());
    let segment = [own.prefix(), &key::encode(b"log")].concat();
    assert_eq!(name_of(&rules, own.start(), &segment), "k");
    assert_eq!(name_of(&rules, &segment, b""), "k");
    assert_eq!(name_of(&rules, other.start(), b""), "default");
    assert_eq!(name_of(&rules, &key::top_bound(), b""), "default");
    assert_eq!(rules.bounds().count(), 0);
}

#[test]
fn a_range_keeps_its_voters_until_it_is_split() {
    let rules = rules(&[("default", "voters=5"), ("few", "prefix=a voters=3")]);
    assert_eq!(name_of(&rules, &key::encode(b"a"), &key::encode(b"c")), "default");
    assert_eq!(name_of(&rules, &key::encode(b"a"), &key::encode(b"b")), "few");
}
