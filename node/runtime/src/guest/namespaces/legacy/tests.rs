//! Tests the guest against mock monitors that speak the protocol of earlier releases.

use boss_sandbox::{files, wire};
use futures_util::{StreamExt, stream, stream::FuturesUnordered};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    sync::mpsc,
};

use super::*;
use crate::guest::{Guest, NamespaceGuest, TerminalSize};

const REQUESTS_0_1: &[&str] = &["Stop", "Follow", "Run"];
const REQUESTS_0_2: &[&str] =
    &["Stop", "Follow", "Run", "RunWithOptions", "Open", "OpenWithOptions", "Signal"];

/// A mock monitor. It sends a greeting without features, immediately completes every command that
/// has no terminal, and closes the connection on an unknown request.
async fn serve(listener: UnixListener, supported_requests: &[&str]) {
    let mut peers = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => peers.push(serve_peer(accepted.unwrap().0, supported_requests)),
            Some(_) = peers.next() => {}
        }
    }
}

async fn serve_peer(mut peer: UnixStream, supported_requests: &[&str]) -> io::Result<()> {
    let greeting = json!({"Running": {"pid": 7, "start_ticks": 8, "started_at_us": 9}});
    peer.write_all(&wire::encode(&greeting)?).await?;
    loop {
        let mut frame = vec![0; peer.read_u32_le().await? as usize];
        peer.read_exact(&mut frame).await?;
        let request: Value = serde_json::from_slice(&frame)?;
        let Some(body) = supported_requests.iter().find_map(|name| request.get(name)) else {
            return Ok(());
        };
        if body["terminal"] != true {
            peer.write_all(&wire::encode(&json!({"Ran": {"Code": 3}}))?).await?;
        }
    }
}

async fn with_monitor<T>(
    supported_requests: &[&str],
    test: impl AsyncFnOnce(&dyn Guest) -> T,
) -> T {
    let dir = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(dir.path().join(files::SOCKET)).unwrap();
    let guest = NamespaceGuest::new(dir.path().to_owned(), "boss-node".into());
    tokio::select! {
        () = serve(listener, supported_requests) => unreachable!(),
        result = test(&guest) => result,
    }
}

fn io(input: Option<Input>) -> Io<'static> {
    Io { input: stream::iter(input).boxed(), output: mpsc::channel(1).0 }
}

fn with_options() -> Open {
    Open::exec(Spec { user: "nobody".to_owned(), ..Spec::default() })
}

fn session() -> Open {
    Open { screen: true, ..Open::attach("one", None) }
}

#[tokio::test]
async fn monitor_0_1_runs_commands_and_rejects_newer_features() {
    with_monitor(REQUESTS_0_1, async |guest| {
        let terminal =
            Open::exec(Spec { terminal: Some(TerminalSize::default().into()), ..Spec::default() });
        let main =
            Open { is_starter: true, ..Open::attach(boss_proto::commands::MAIN_PROCESS_ID, None) };
        for (result, feature) in [
            (guest.open(with_options(), io(None)).await.map(drop), Feature::ExecOptions),
            (guest.open(terminal, io(Some(Input::Detach))).await.map(drop), Feature::Detach),
            (guest.open(session(), io(None)).await.map(drop), Feature::Sessions),
            (guest.open(main, io(None)).await.map(drop), Feature::Attach),
            (guest.signal(15).await, Feature::Attach),
        ] {
            assert!(
                matches!(result, Err(Error::Unsupported(missing)) if missing == feature),
                "{result:?}"
            );
        }
        assert_eq!(
            guest.open(Open::exec(Spec::default()), io(None)).await.unwrap(),
            Outcome::Exited(3)
        );
    })
    .await;
}

#[tokio::test]
async fn monitor_0_2_supports_its_features_without_listing_them() {
    with_monitor(REQUESTS_0_2, async |guest| {
        assert_eq!(guest.open(with_options(), io(None)).await.unwrap(), Outcome::Exited(3));
        assert_eq!(guest.open(session(), io(None)).await.unwrap(), Outcome::Exited(3));
        guest.signal(15).await.unwrap();
    })
    .await;
}
