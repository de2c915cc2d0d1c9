//! `rotate-key`: asks every node to retire its data keys.

use cribwork_proto::cribwork::inspect::{RotateKeyRequest, RotateKeyResponse};
use serde::Serialize;

use crate::context::Context;
use crate::context::nodes::Nodes;
use crate::output::failure::Failure;
use crate::output::shapes::size;
use crate::output::{print, table, warn};

#[derive(Serialize)]
struct Rotated {
    store: u64,
    data_key: String,
    /// The files that the store is going to rewrite.
    retired_bytes: u64,
}

pub(crate) async fn rotate_key(context: &Context) -> Result<(), Failure> {
    let nodes = Nodes::find(context).await?;
    let call = nodes.ask(context.global.timeout(), |mut node| async move {
        node.rotate_key(RotateKeyRequest {}).await
    });
    let (answers, mut rotated) = (call.await, Vec::new());
    for RotateKeyResponse { store, encryption } in answers.responses {
        match encryption {
            Some(it) => rotated.push(Rotated {
                store,
                data_key: it.data_key,
                retired_bytes: it.retired_bytes,
            }),
            None => warn(&context.global, &format!("store {store} does not encrypt its files")),
        }
    }
    if !rotated.is_empty() {
        print(context.global.output, &rotated, |rotated| {
            let mut rows = table(["STORE", "DATA KEY", "TO REWRITE"]);
            for it in rotated {
                rows.add_row([it.store.to_string(), it.data_key.clone(), size(it.retired_bytes)]);
            }
            rows
        })?;
    }
    let stores: Vec<String> = answers.failures.iter().map(|(store, _)| store.to_string()).collect();
    match answers.failures.into_iter().next() {
        Some((_, first)) => {
            let message = format!(
                "the keys of store {} may be unchanged: {}",
                stores.join(", "),
                first.message
            );
            Err(Failure { message, ..first })
        }
        None if rotated.is_empty() => {
            let hint = "restart the nodes with --encryption-key-file";
            Err(Failure::new(
                "CW-ENGINE-ENCRYPTION",
                "no store encrypts its files".to_owned(),
                hint,
            ))
        }
        None => Ok(()),
    }
}
