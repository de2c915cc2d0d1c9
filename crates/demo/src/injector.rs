//! Carries out the console's fault actions.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use axum::http::StatusCode;
use cribwork_console::{ApiError, Console};
use cribwork_server::NodeHandle;
use cribwork_types::{CodedError, Runtime};
use cribwork_workload::LiveBank;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::faults::{Action, Faults, Phase};
use crate::node::{NodeControl, Started};

/// The state of a staying demo. Its lists have one element for each node; store 1 is at index 0.
pub struct Injector {
    pub bank: LiveBank,
    pub(crate) runtime: Arc<dyn Runtime>,
    controls: Vec<NodeControl>,
    /// Of each node's last start.
    handles: Mutex<Vec<NodeHandle>>,
    faults: watch::Sender<Vec<Faults>>,
    /// Set after construction, because the console's routes refer to the injector.
    console: OnceLock<Console>,
    enabled: AtomicBool,
}

impl Injector {
    pub fn new(
        controls: Vec<NodeControl>,
        faults: watch::Sender<Vec<Faults>>,
        nodes: &[Started],
        bank: LiveBank,
        runtime: Arc<dyn Runtime>,
    ) -> Arc<Self> {
        Arc::new(Self {
            bank,
            runtime,
            controls,
            handles: Mutex::new(nodes.iter().map(|node| node.handle.clone()).collect()),
            faults,
            console: OnceLock::new(),
            enabled: AtomicBool::new(false),
        })
    }

    /// Serves `console` on every node, now and after its restarts.
    pub fn mount(&self, console: Console) {
        let console = self.console.get_or_init(|| console);
        self.handles.lock().iter().for_each(|node| console.mount(node));
    }

    /// Starts accepting actions. Earlier ones would spoil the report of the timed run.
    pub fn enable(&self) {
        self.enabled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    pub(crate) fn nodes(&self) -> Vec<(NodeHandle, Faults)> {
        let faults = self.faults.borrow().clone();
        self.handles.lock().iter().cloned().zip(faults).collect()
    }

    /// The node that is best able to serve the console.
    pub fn healthiest(&self) -> NodeHandle {
        let nodes = self.nodes().into_iter();
        let best = nodes.min_by_key(|(_, it)| (it.state != Phase::Running, it.isolated, it.slow));
        best.expect("a demo has at least one node").0
    }

    /// Applies `action` to one store, or heals all. It finishes even if the request is dropped, as happens when a node
    /// is stopped through its own port.
    pub(crate) async fn apply(
        self: Arc<Self>,
        action: Action,
        store: Option<u64>,
    ) -> Result<(), ApiError> {
        let steps = self.steps(action, store)?;
        if !self.is_enabled() {
            return Err(conflict("the timed run has not finished", "retry after its report"));
        }
        let (done, outcome) = oneshot::channel();
        let runtime = self.runtime.clone();
        runtime.spawn(Box::pin(async move {
            let running: Vec<_> =
                steps.into_iter().map(|(index, action)| self.run(index, action)).collect();
            let result: Result<(), ApiError> = join_all(running).await.into_iter().collect();
            // The caller may have gone away.
            let _ = done.send(result);
        }));
        outcome.await.map_err(|_| ApiError::unavailable("the demo is ending", "start it again"))?
    }

    /// The index of each node that a request concerns, with its action.
    fn steps(&self, action: Action, store: Option<u64>) -> Result<Vec<(usize, Action)>, ApiError> {
        let faults = self.faults.borrow().clone();
        let hint = format!("name a store from 1 to {}", faults.len());
        match store {
            Some(store) if (1..=faults.len() as u64).contains(&store) => {
                Ok(vec![(store as usize - 1, action)])
            }
            Some(store) => {
                Err(ApiError::not_found(format!("the demo has no store {store}"), &hint))
            }
            None if action == Action::Heal => {
                let nodes = faults.into_iter().enumerate();
                Ok(nodes.filter_map(|(index, node)| Some((index, node.remedy()?))).collect())
            }
            None => Err(ApiError::invalid("this action needs a store", &hint)),
        }
    }

    async fn run(&self, index: usize, action: Action) -> Result<(), ApiError> {
        let mut begun = Ok(());
        self.faults
            .send_modify(|all| begun = all[index].after(action).map(|next| all[index] = next));
        let hint = "GET /api/v1/demo lists the actions that each node accepts now";
        begun.map_err(|why| conflict(&format!("store {} {why}", index + 1), hint))?;
        let (result, state) = match action {
            Action::Stop => (self.controls[index].crash().await, Phase::Stopped),
            Action::Restart => match self.controls[index].start().await {
                Ok(Started { handle, .. }) => {
                    if let Some(console) = self.console.get() {
                        console.mount(&handle);
                    }
                    self.handles.lock()[index] = handle;
                    (Ok(()), Phase::Running)
                }
                Err(failure) => (Err(failure), Phase::Stopped),
            },
            Action::Isolate => {
                // An isolated leader accepts writes only until its lease ends. These make its log diverge.
                self.bank.burst();
                return Ok(());
            }
            Action::Slow | Action::Heal => return Ok(()),
        };
        self.faults.send_modify(|all| all[index] = Faults::only(state));
        result.map_err(|it| {
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, it.code(), it.to_string(), it.hint())
        })
    }
}

fn conflict(message: &str, hint: &str) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "CW-CLI-DEMO-FAULT", message, hint)
}
