//! `kv` and `txn`: commands that read and write keys, through the raw API or in one transaction each.

mod append;
mod apply;
mod export;
mod import;
mod input;
pub(super) mod loss;
mod one_shot;
mod prefix_hint;
mod progress;
mod read;
mod script;
pub(super) mod span;
mod txn_abort;
mod txn_show;
mod wait;
mod write;

use cribwork_transfer::{Api, raw};

pub(crate) use self::read::with_spelling;
use crate::args::{Data, Get, Kv, KvCommand, Txn};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;

/// Runs a `kv` command.
pub(crate) async fn kv(context: &Context, Kv { cf, command }: Kv) -> Result<(), Failure> {
    match command {
        KvCommand::Put { put, ttl } => write::put(context, Api::Raw(cf), put, ttl).await,
        KvCommand::Cas(cas) => write::cas(context, cf, cas).await,
        KvCommand::Ttl { key } => read::ttl(context, cf, key).await,
        KvCommand::Data(data) => shared(context, Api::Raw(cf), data).await,
    }
}

/// Runs a `txn` command.
pub(crate) async fn txn(context: &Context, command: Txn) -> Result<(), Failure> {
    match command {
        Txn::Put { put, ttl } => write::put(context, Api::Txn, put, ttl).await,
        Txn::Append(args) => append::append(context, args).await,
        Txn::Wait(args) => wait::wait(context, args).await,
        Txn::Apply(apply) => apply::apply(context, apply).await,
        Txn::Show(args) => within(context, Kind::BulkRead, txn_show::show(context, args)).await,
        Txn::Abort { ts, consent } => txn_abort::abort(context, ts, consent).await,
        Txn::Data(data) => shared(context, Api::Txn, data).await,
    }
}

async fn shared(context: &Context, api: Api, data: Data) -> Result<(), Failure> {
    let at = match &data {
        Data::Get(Get { listing, .. }) | Data::Scan { listing, .. } => listing.snapshot.at,
        Data::Export { snapshot, .. } => snapshot.at,
        Data::Delete(_) | Data::Locate { .. } | Data::Import { .. } => None,
    };
    if at.is_some() && api != Api::Txn {
        return Err(Failure::usage(
            "raw keys have no history",
            "omit --at, or use `txn` instead of `kv`",
        ));
    }
    match data {
        Data::Get(get) if get.prefix => {
            read::scan(context, api, span::with_prefix(get.key), get.listing).await
        }
        Data::Get(get) => read::get(context, api, get).await,
        Data::Delete(delete) => {
            write::delete(context, api, delete.consent, span::to_delete(delete)?).await
        }
        Data::Scan { span, listing } => {
            read::scan(context, api, span::to_read(span)?, listing).await
        }
        Data::Locate { key } => read::locate(context, api, key).await,
        Data::Export { span, options, .. } => {
            export::export(context, api, span::to_read(span)?, at, options.into()).await
        }
        Data::Import { file, options, yes } => {
            let options = options.into();
            loss::confirm_import(context, api, &file, &options, yes).await?;
            import::import(context, api, &file, options).await
        }
    }
}
