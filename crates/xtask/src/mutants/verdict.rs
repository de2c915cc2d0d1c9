//! Judges the output of one test.

use anyhow::{Context, ensure};

use super::table::Proof;
use crate::source::Sources;

/// Checks the run without the mutant.
pub(super) fn check_passed(output: &str) -> anyhow::Result<()> {
    ensure!(!output.contains("running 0 tests"), "no such test");
    ensure!(output.contains("test result: ok. 1 passed"), "it fails without the mutant:\n{output}");
    Ok(())
}

/// Checks the run with the mutant.
pub(super) fn check_failed(
    output: &str,
    proof: &Proof<'_>,
    sources: &Sources,
) -> anyhow::Result<()> {
    ensure!(
        output.contains(&format!("reached mutant {}\n", proof.mutant)),
        "it does not reach the mutant"
    );
    ensure!(!output.contains("test result: ok"), "it passes with the mutant");
    // Earlier panics are those of other tasks. The list of failures repeats the test's name.
    let failure =
        output.rsplit_once("\nfailures:\n").and_then(|it| it.0.rsplit_once(" panicked at "));
    let (place, message) = failure
        .and_then(|(_, panic)| panic.split_once('\n'))
        .with_context(|| format!("it fails without an assertion:\n{output}"))?;
    ensure!(is_test_code(place, sources), "it crashes outside of test code, at {place} {message}");
    ensure!(
        message.contains(proof.message),
        "it fails for another reason than {:?}: {message}",
        proof.message
    );
    Ok(())
}

/// Whether `FILE:LINE:COLUMN:` is in a file of tests or their helpers, or in the `tests` module that ends a file.
fn is_test_code(place: &str, sources: &Sources) -> bool {
    let mut parts = place.split(':');
    let (file, line) =
        (parts.next().unwrap_or_default(), parts.next().and_then(|it| it.parse().ok()));
    sources.get(file).zip(line).is_some_and(|(text, line)| {
        file.split('/').any(|name| name.starts_with("test") || name.ends_with("_tests.rs"))
            || text.lines().take(line).any(|it| it.ends_with("mod tests {"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::sources;

    const FAILED: &str = "reached mutant lost-vote\n\nfailures:\n\nthread 'voted twice' panicked at src/vote.rs:3:1:\n\
        it voted twice\n\nfailures:\n    voted twice\n\ntest result: FAILED. 0 passed; 1 failed";

    #[test]
    fn only_the_listed_assertion_proves_a_mutant() {
        let files = sources(&[("src/vote.rs", "fn vote() {}\nmod tests {\nfn test() {}\n}")]);
        let proof = Proof { mutant: "lost-vote", test: "a::b", message: "voted twice" };
        check_failed(FAILED, &proof, &files).unwrap();
        for (old, new, why) in [
            ("lost-vote", "lost-vote-again", "does not reach"),
            ("FAILED", "ok", "passes with"),
            ("failures:", "SIGABRT", "without an assertion"),
            ("rs:3", "rs:1", "outside of test code"),
            ("it voted twice", "timed out", "another reason"),
        ] {
            let error = check_failed(&FAILED.replace(old, new), &proof, &files).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
    }

    #[test]
    fn a_file_of_tests_is_known_by_its_name() {
        for (file, expected) in [
            ("src/vote/tests.rs", true),
            ("src/vote/older_tests.rs", true),
            ("tests/votes.rs", true),
            ("src/contests.rs", false),
        ] {
            let files = sources(&[(file, "fn vote() {}")]);
            assert_eq!(is_test_code(&format!("{file}:1:1:"), &files), expected, "{file}");
        }
    }

    #[test]
    fn the_test_must_exist_and_pass_without_the_mutant() {
        check_passed("running 1 test\ntest result: ok. 1 passed").unwrap();
        assert!(check_passed("running 0 tests\ntest result: ok. 0 passed").is_err());
        assert!(check_passed(FAILED).is_err());
    }
}
