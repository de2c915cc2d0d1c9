//! A ledger as an HTTP service. Usage: `ledger LISTEN HOST:PORT,...`.

mod accounts;
mod audit;
mod schema;
mod statement;
mod transfer;

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use axum::{Json, Router};
use cribwork_client::{ClientError, Database};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::schema::{Error, Transfer};

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let status = match &self {
            Self::NoAccount(_) => StatusCode::NOT_FOUND,
            Self::Overdraft(_) | Self::IdReused => StatusCode::CONFLICT,
            Self::InvalidTransfer => StatusCode::BAD_REQUEST,
            Self::Database(ClientError::Invalid { what: "key", .. }) => StatusCode::BAD_REQUEST,
            // This includes an unknown outcome. The caller repeats the request with the same id.
            Self::Database(error) if error.is_transient() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (status, self.to_string()).into_response()
    }
}

fn routes() -> Router<Database> {
    type Db = State<Database>;
    let open = async |db: Db, name: Path<String>| accounts::open(&db, &name).await.map(Json);
    let latest = async |db: Db, name: Path<String>| statement::latest(&db, &name).await.map(Json);
    let apply = async |db: Db, id: Path<String>, body: Json<Transfer>| {
        transfer::apply(&db, &id, &body).await
    };
    Router::new()
        .route("/accounts/{name}", put(open))
        .route("/statements/{name}", get(latest))
        .route("/transfers/{id}", put(apply))
        .route("/richest", get(async |db: Db| accounts::richest(&db).await.map(Json)))
        .route("/audit", get(async |db: Db| audit::audit(&db).await.map(Json)))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (Some(listen), Some(endpoints)) = (std::env::args().nth(1), std::env::args().nth(2)) else {
        return Err("usage: ledger LISTEN HOST:PORT,...".into());
    };
    let listener = TcpListener::bind(listen).await?;
    let db = Database::connect(endpoints.split(',')).await?;
    // A new cursor starts now, so it must exist before the first transfer.
    let cursor = statement::open_cursor(&db).await?;

    let mut terminate = signal(SignalKind::terminate())?;
    let app = routes().with_state(db.with_timeout(Duration::from_secs(10)));
    let server = axum::serve(listener, app).with_graceful_shutdown(async move {
        terminate.recv().await;
    });
    let result = tokio::select! {
        served = server => served.map_err(Into::into),
        error = statement::consume(&db, cursor) => Err(error.into()),
    };
    db.close().await;
    result
}
