//! Runs tests as child processes.

use std::io::Read;
use std::process::{Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use anyhow::bail;

/// A process that has ended.
pub(crate) struct Finished {
    pub(crate) succeeded: bool,
    /// All that it printed, on both streams.
    pub(crate) output: String,
}

/// Runs `command`, and kills it after `limit`.
pub(crate) fn run(mut command: Command, limit: Duration) -> anyhow::Result<Finished> {
    let (mut reader, writer) = std::io::pipe()?;
    let mut process =
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn()?;
    // The command holds the pipe open.
    drop(command);
    let (sender, printed) = sync_channel(1);
    thread::Builder::new().spawn(move || {
        let mut output = Vec::new();
        sender.send(reader.read_to_end(&mut output).map(|_| output))
    })?;
    let Ok(output) = printed.recv_timeout(limit) else {
        // Its nodes and workloads would slow all later tests. In a process group of its own, it would miss Ctrl-C.
        let _ = Command::new("pkill").args(["-KILL", "-P", &process.id().to_string()]).status();
        process.kill()?;
        process.wait()?;
        bail!("it did not end within {limit:?}");
    };
    let succeeded = process.wait()?.success();
    Ok(Finished { succeeded, output: String::from_utf8_lossy(&output?).into_owned() })
}
