//! Reads a master key from a file, or from the output of a command.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use zeroize::Zeroizing;

use crate::key::MasterKey;

/// No more than this is read of a file, or kept of each output of a command.
const READ_BYTES_MAX: usize = 4096;
/// An error quotes at most so many characters of what a command has said.
const QUOTED_CHARS_MAX: usize = 300;
/// A word with this many hexadecimal digits may be a key, so an error does not quote it.
const SECRET_DIGITS_MIN: usize = 32;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

type Sensitive = Zeroizing<Vec<u8>>;

/// Where a master key comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    File(PathBuf),
    /// A line for `sh -c`.
    Command(String),
}

impl KeySource {
    /// Reads the key. Blocks for at most `limit`.
    ///
    /// # Errors
    /// A message that names the cause. It quotes neither the key nor the command, which may hold a secret.
    pub fn load(&self, limit: Duration) -> Result<MasterKey, String> {
        let (name, saved) = match self {
            Self::File(path) => (name_of(path), read_file(path, limit)),
            Self::Command(line) => ("the key command".to_owned(), run(line, limit)),
        };
        let saved = saved.map_err(|why| format!("{name} {why}"))?;
        MasterKey::parse(&saved).map_err(|why| match self {
            Self::File(_) => format!("{name} {why}"),
            Self::Command(_) => format!("the output of {name} {why}"),
        })
    }
}

/// Someone may give the key itself in place of its file.
fn name_of(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match MasterKey::parse(name.as_bytes()) {
        Ok(_) => "the key file, whose name looks like a key,".to_owned(),
        Err(_) => format!("the key file {}", path.display()),
    }
}

/// The file may be a pipe, or lie on a file system that hangs. So a thread reads it, which is left behind after `limit`.
fn read_file(path: &Path, limit: Duration) -> Result<Sensitive, String> {
    let path = path.to_owned();
    let read = move || -> io::Result<Sensitive> {
        let mut saved = Zeroizing::new(Vec::with_capacity(READ_BYTES_MAX));
        File::open(path)?.take(READ_BYTES_MAX as u64).read_to_end(&mut saved)?;
        Ok(saved)
    };
    let (sender, receiver) = sync_channel(1);
    let thread = std::thread::Builder::new().name("master-key".to_owned());
    let spawned = thread.spawn(move || sender.send(read()));
    let saved = spawned.and_then(|_| receiver.recv_timeout(limit).unwrap_or(Err(late(limit))));
    saved.map_err(|error| format!("cannot be read: {error}"))
}

fn late(limit: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no result after {limit:?}"))
}

fn run(line: &str, limit: Duration) -> Result<Sensitive, String> {
    let mut command = Command::new("sh");
    command.args(["-c", line]).process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("cannot run: sh: {error}"))?;
    let mut outputs = [(); 2].map(|()| Zeroizing::new(Vec::with_capacity(2 * READ_BYTES_MAX)));
    let ended = wait(&mut child, &mut outputs, limit);
    let [stdout, stderr] = outputs;
    let failure = match ended {
        Ok(status) if status.success() => return Ok(stdout),
        Ok(status) => format!("has failed ({status})"),
        Err(error) => {
            // It may have ended just now.
            let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
            format!("was stopped ({error})")
        }
    };
    Err(match last_line(&stderr) {
        Some(said) => format!("{failure}: {said}"),
        None => failure,
    })
}

/// Reads the outputs of `child` until it ends. It may leave an agent behind that keeps them open.
#[expect(clippy::disallowed_methods, reason = "a real process takes real time")]
fn wait(
    child: &mut Child,
    outputs: &mut [Sensitive; 2],
    limit: Duration,
) -> io::Result<ExitStatus> {
    let [stdout, stderr] = outputs;
    let begun = Instant::now();
    while begun.elapsed() < limit {
        let status = child.try_wait()?;
        read_tail(child.stdout.as_mut(), stdout)?;
        read_tail(child.stderr.as_mut(), stderr)?;
        match status {
            Some(status) => return Ok(status),
            None => std::thread::sleep(POLL_INTERVAL),
        }
    }
    Err(late(limit))
}

/// Appends what is in `pipe` now to `tail`, which keeps its last [`READ_BYTES_MAX`].
fn read_tail(pipe: Option<impl Read + AsFd>, tail: &mut Vec<u8>) -> io::Result<()> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    let mut unread = rustix::io::ioctl_fionread(&pipe)?;
    while unread > 0 {
        let part = unread.min(READ_BYTES_MAX as u64);
        pipe.by_ref().take(part).read_to_end(tail)?;
        tail.drain(..tail.len().saturating_sub(READ_BYTES_MAX));
        unread -= part;
    }
    Ok(())
}

/// The last line that is not blank, without control characters or anything like a key.
fn last_line(said: &[u8]) -> Option<String> {
    let said = String::from_utf8_lossy(said);
    let line = said.lines().rfind(|line| !line.trim().is_empty())?;
    let is_secret = |word: &str| {
        word.split(|c: char| !c.is_ascii_hexdigit()).any(|run| run.len() >= SECRET_DIGITS_MIN)
    };
    let words: Vec<&str> =
        line.split_whitespace().map(|word| if is_secret(word) { "..." } else { word }).collect();
    Some(words.join(" ").chars().filter(|c| !c.is_control()).take(QUOTED_CHARS_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const AMPLE: Duration = Duration::from_secs(60);
    const SHORT: Duration = Duration::from_millis(100);

    fn output_of(line: &str, limit: Duration) -> Result<MasterKey, String> {
        KeySource::Command(line.replace("KEY", &"ab".repeat(32))).load(limit)
    }

    #[test]
    fn a_file_and_a_command_give_the_same_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "AB".repeat(32)).unwrap();
        let id = KeySource::File(file.path().to_owned()).load(AMPLE).unwrap().id();
        assert_eq!(output_of("seq 100000 >&2; echo KEY", AMPLE).unwrap().id(), id);
        // The agent holds the pipe until its reader has gone.
        let with_agent = "echo KEY; (while printf ' '; do sleep 0.1; done) &";
        assert_eq!(output_of(with_agent, AMPLE).unwrap().id(), id);
    }

    #[test]
    fn an_error_names_the_cause_and_no_key() {
        for (line, limit, expected) in [
            ("echo KEY; exit 3", AMPLE, "the key command has failed (exit status: 3)"),
            (
                "echo 'no \x1bkey=KEY here' >&2; false",
                AMPLE,
                "the key command has failed (exit status: 1): no ... here",
            ),
            ("true", AMPLE, "the output of the key command is empty"),
            ("sleep 600", SHORT, "the key command was stopped (no result after 100ms)"),
        ] {
            assert_eq!(output_of(line, limit).unwrap_err(), expected);
        }
        let error = KeySource::File(Path::new("/").join("ab".repeat(32))).load(AMPLE).unwrap_err();
        assert!(error.contains("looks like a key") && !error.contains("abab"), "{error}");
        let error = KeySource::File("/dev/zero".into()).load(AMPLE).unwrap_err();
        assert_eq!(error, "the key file /dev/zero is empty");
    }
}
