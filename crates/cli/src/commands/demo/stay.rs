//! What `demo --stay` adds: the console, and a bank that runs until Ctrl-C.

use std::path::Path;
use std::sync::Arc;

use cribwork_console::{Console, ConsoleListener};
use cribwork_demo::{Injector, Started, routes};
use cribwork_tls::{Paths, ROOT};
use cribwork_workload::Verdict;

use crate::commands::workload::check_verdict;
use crate::output::failure::Failure;
use crate::output::logging;

/// Serves the console on every node, and on a port of its own that works whichever nodes are stopped.
pub(super) async fn open_console(
    injector: &Arc<Injector>,
    secure: bool,
) -> Result<ConsoleListener, Failure> {
    let console = Console::demo(routes(injector.clone()));
    injector.mount(console.clone());
    let injector = injector.clone();
    let listener = console.listen("127.0.0.1:0", move || injector.healthiest()).await?;
    let url = if secure { listener.login_url(ROOT)? } else { listener.url() };
    logging::status(&format!("console on {url}"));
    Ok(listener)
}

/// Tells the user what to try, after the report of the timed run.
pub(super) fn invite(console: &ConsoleListener, nodes: &[Started], certs_dir: Option<&Path>) {
    let addresses: Vec<_> = nodes.iter().filter_map(|node| node.etcd.clone()).collect();
    let command = etcdctl(&addresses, certs_dir);
    logging::status(&format!("the nodes serve the etcd API too: try `{command}`"));
    logging::status(&format!(
        "transfers continue: stop, isolate or slow a node at {}",
        console.url()
    ));
    logging::status("the cluster is still running; press Ctrl-C to stop it");
}

/// Fails if an audit of the live bank has read a wrong total.
pub(super) fn check_audits(injector: &Injector) -> Result<(), Failure> {
    match injector.bank.status().last_violation {
        Some(evidence) => check_verdict(Verdict::Violated, &[evidence]),
        None => Ok(()),
    }
}

/// A command that writes to the etcd ports at `addresses`, as `root` if there are certificates.
fn etcdctl(addresses: &[String], certs_dir: Option<&Path>) -> String {
    let scheme = if certs_dir.is_some() { "https" } else { "http" };
    let urls: Vec<_> = addresses.iter().map(|address| format!("{scheme}://{address}")).collect();
    let mut command = format!("etcdctl --endpoints {}", urls.join(","));
    if let Some(paths) = certs_dir.and_then(|directory| Paths::of_user(directory, ROOT).ok()) {
        let certificate = paths.certificate.unwrap_or_default();
        for (flag, file) in [("cacert", paths.ca), ("cert", certificate), ("key", paths.key)] {
            let file = file.to_string_lossy();
            command += &format!(" --{flag} {}", shlex::try_quote(&file).unwrap_or_default());
        }
    }
    command + " put greeting hello"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_etcdctl_command_names_every_node_and_the_certificates() {
        let addresses = ["a:1".to_owned(), "b:2".to_owned()];
        let plain = "etcdctl --endpoints http://a:1,http://b:2 put greeting hello";
        assert_eq!(etcdctl(&addresses, None), plain);
        assert_eq!(
            etcdctl(&addresses[..1], Some(Path::new("my certs"))),
            "etcdctl --endpoints https://a:1 --cacert 'my certs/ca.crt' --cert 'my certs/user.root.crt' \
             --key 'my certs/user.root.key' put greeting hello"
        );
    }
}
