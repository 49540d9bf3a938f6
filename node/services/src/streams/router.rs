//! The table of all calls that a server can make. The first segment of a call's path selects its
//! handler.

use boss_client::tunnel::{Incoming, Refusal, UNKNOWN_PATH, quota::StreamHolder};
use boss_proto::{
    accounting::CollectUsage,
    disk::DiskUsage,
    history::{ExportRecords, ImportRecords, ReadRecord, StoreRecords},
    ids::Uid,
    streams::{
        Archive, Attach, EgressLog, EnforceNetwork, Exec, ExecWithOptions, Images, Inventory, Logs,
        Profile, Purpose, Usage, Volumes,
    },
    v1::LogsRequest,
};
use boss_trace::{Span, scope};
use bytes::Bytes;
use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use prost::Message;

use super::{
    Error, StreamContext, StreamFuture, archive,
    attach::AttachStream,
    channels::{Input, Output, StreamChannels},
    commands,
    exec::ExecStream,
    files, follow, guest,
    hibernation::{Hold, while_awake},
    images::ImageStream,
    latest,
    logs::LogStream,
    network, ports, profile, records, reverse, tunnel, udp,
    usage::UsageStream,
};
use crate::{
    activity::UninterruptibleGuard, builds::Builds, sandbox::Sandbox, sandbox_index::SandboxIndex,
    snapshots,
};

/// The routes of the calls that need the pod's processes or files.
const ROUTES_INTO_SANDBOX: [&str; 8] = [
    Archive::NAME,
    Attach::NAME,
    Exec::NAME,
    ExecWithOptions::NAME,
    "commands",
    "files",
    "pods",
    "udp",
];

/// The arguments of a stream's handler.
pub(super) struct StreamCall<'a> {
    pub(super) context: &'a StreamContext,
    /// The pod's uid, or empty if the stream concerns the node itself.
    pub(super) pod_uid: String,
    /// The encoded request.
    pub(super) request: Bytes,
    pub(super) channels: StreamChannels,
    /// Delays a hibernation until an exec has started its program.
    pub(super) starting: Option<UninterruptibleGuard>,
}

/// The handler of a call.
pub(super) enum Route {
    /// Exchanges the messages of a [`Purpose`], and may be evicted.
    Stream(fn(StreamCall<'_>) -> Result<StreamFuture, Error>),
    /// Accepts or rejects the call itself.
    Connection(fn(Incoming, &StreamContext) -> BoxFuture<'_, ()>),
}

pub(super) fn route(name: &str) -> Option<Route> {
    use Route::{Connection, Stream};
    Some(match name {
        Archive::NAME => Stream(archive::start),
        Attach::NAME => {
            Stream(|call| AttachStream::serve(call, |start| &start.container, AttachStream::run))
        }
        Exec::NAME | ExecWithOptions::NAME => {
            Stream(|call| ExecStream::serve(call, |start| &start.container, ExecStream::run))
        }
        CollectUsage::NAME => Stream(collect_usage),
        DiskUsage::NAME => Stream(disk_usage),
        EgressLog::NAME => Stream(network::egress_log),
        EnforceNetwork::NAME => Stream(network::enforce),
        ExportRecords::NAME => Stream(records::export),
        Images::NAME => Stream(images),
        ImportRecords::NAME => Stream(records::import),
        Inventory::NAME => Stream(inventory),
        Logs::NAME => Stream(logs),
        Profile::NAME => Stream(profile::start),
        ReadRecord::NAME => Stream(records::read),
        StoreRecords::NAME => Stream(records::store),
        Usage::NAME => Stream(usage),
        Volumes::NAME => Stream(volumes),
        "builds" => Connection(|call, context| {
            let StreamContext { images, fetcher, index, tasks, .. } = context.clone();
            Builds { images, fetcher, index, tasks }.serve(call).boxed()
        }),
        "claims" => Connection(|call, context| network::confirm_claim(call, context).boxed()),
        "commands" => Connection(|call, context| commands::serve(call, context).boxed()),
        "direct" => Connection(|call, context| tunnel::serve_direct(call, context).boxed()),
        "files" => Connection(|call, context| files::serve(call, context).boxed()),
        "pods" => Connection(|call, context| ports::serve(call, context).boxed()),
        "reverse" => Connection(|call, context| reverse::serve(call, context).boxed()),
        "udp" => Connection(|call, context| udp::serve(call, context).boxed()),
        "snapshots" => Connection(|call, StreamContext { fetcher, index, tasks, .. }| {
            snapshots::calls::serve(call, fetcher, index, tasks).boxed()
        }),
        "storage" => Connection(|call, context| {
            Box::pin(async move {
                match &context.claims {
                    Some(claims) => {
                        claims.snapshots.serve(call, &context.index, &context.images).await
                    }
                    None => call.refuse(&unknown_path()),
                }
            })
        }),
        _ => return None,
    })
}

/// Admits and serves one call. The future is dropped when the tunnel ends.
pub(super) async fn serve(call: Incoming, context: &StreamContext) {
    let mut segments = call.path().split('/').skip(1);
    let name = segments.next().unwrap_or_default();
    let enters_sandbox = ROUTES_INTO_SANDBOX.contains(&name);
    let hold =
        if matches!(name, Exec::NAME | ExecWithOptions::NAME) { Hold::Start } else { Hold::All };
    let pod = Uid::from(segments.next().filter(|_| enters_sandbox).unwrap_or_default());
    // Once the call is accepted, the server may only resume its program, and never start it again.
    let starting = (hold == Hold::Start).then(|| context.index.activity(&pod).uninterruptible());
    while_awake(&context.index, &pod, hold, dispatch(call, context, starting)).await;
}

async fn dispatch(call: Incoming, context: &StreamContext, starting: Option<UninterruptibleGuard>) {
    let Some(route) = call.path().split('/').nth(1).and_then(route) else {
        return call.refuse(&unknown_path());
    };
    let holder = matches!(route, Route::Stream(_)).then(|| StreamHolder::from_path(call.path()));
    let pod_uid = holder.as_ref().map(|holder| holder.pod_uid.clone()).unwrap_or_default();
    let mut span = call_span(&call);
    match (context.budget.admit(holder), route) {
        (Err(refusal), _) => {
            span.fail("Refused");
            call.refuse(&refusal);
        }
        (Ok(_permit), Route::Connection(handler)) => {
            scope(span.context(), handler(call, context)).await
        }
        (Ok(permit), Route::Stream(handler)) => {
            let start = |request, channels| {
                handler(StreamCall { context, pod_uid, request, channels, starting })
            };
            let serving = Box::pin(tunnel::serve_stream(call, &permit.evicted, start));
            scope(span.context(), serving).await;
        }
    }
}

/// Starts the span of a call that has a route.
fn call_span(call: &Incoming) -> Span {
    let Some(parent) = call.trace_context() else { return Span::default() };
    let route = call.path().split('/').nth(1).unwrap_or_default();
    Span::child_of(Some(parent), &format!("node/{route}")).into_server()
}

pub(super) fn unknown_path() -> Refusal {
    Refusal::Failed(UNKNOWN_PATH.to_owned())
}

/// A stream to the latest sandbox of a container.
pub(super) struct ContainerStream<P: Purpose> {
    pub(super) start: P::Request,
    pub(super) index: SandboxIndex,
    pub(super) sandbox: Sandbox,
    pub(super) input: Input<P>,
    pub(super) output: Output<P>,
    pub(super) starting: Option<UninterruptibleGuard>,
}

impl<P: Purpose> ContainerStream<P> {
    /// Wakes the pod, and counts it as busy until `run` ends.
    pub(super) fn serve<F: Future<Output = Result<(), guest::Error>> + Send + 'static>(
        call: StreamCall<'_>,
        container: fn(&P::Request) -> &str,
        run: fn(Self) -> F,
    ) -> Result<StreamFuture, Error> {
        let start = P::Request::decode(call.request)?;
        let index = call.context.index.clone();
        let sandbox = latest(&index, call.pod_uid.clone(), container(&start))?;
        let (input, output) = call.channels.split();
        let starting = call.starting;
        let work = box_handler(run(Self {
            start,
            index: index.clone(),
            sandbox,
            input,
            output,
            starting,
        }));
        let uid = Uid::from(call.pod_uid);
        Ok(Box::pin(async move {
            let _busy = index.wake(&uid).await?;
            work.await
                .map_err(|error| if index.is_deleted(&uid) { Error::PodDeleted } else { error })
        }))
    }
}

fn collect_usage(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let request = boss_proto::v1::CollectUsageRequest::decode(call.request)?;
    let accounting = call.context.accounting.clone();
    let output = call.channels.output::<CollectUsage>();
    Ok(box_handler(async move {
        let Some(accounting) = accounting else { return Ok(()) };
        let batch = accounting.collect(request.recorded_batch_id).await?;
        output.send(&batch).await.map_err(std::io::Error::other)
    }))
}

fn disk_usage(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let images = call.context.images.clone();
    let state_dir =
        call.context.claims.as_ref().map(|claims| claims.volumes.state_dir().to_owned());
    let output = call.channels.output::<DiskUsage>();
    Ok(box_handler(async move {
        let report = match state_dir {
            Some(state_dir) => images.ledger().report(&state_dir).await?,
            None => Default::default(),
        };
        output.send(&report).await.map_err(std::io::Error::other)
    }))
}

fn images(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let start = Message::decode(call.request)?;
    let images = call.context.images.clone();
    let (input, output) = call.channels.split();
    Ok(box_handler(ImageStream { start, input, output, images }.run()))
}

fn logs(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let request = LogsRequest::decode(call.request)?;
    let entry = match follow(&call.context.index, call.pod_uid) {
        Err(_) if request.all_executions => return Ok(std::future::ready(Ok(())).boxed()),
        entry => entry?,
    };
    Ok(box_handler(LogStream { request, entry, output: call.channels.output() }.run()))
}

fn usage(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let request = Message::decode(call.request)?;
    let index = call.context.index.clone();
    let history = call.context.usage.clone();
    Ok(box_handler(UsageStream { request, index, history, output: call.channels.output() }.run()))
}

fn inventory(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    Ok(match call.context.claims.clone() {
        Some(claims) => box_handler(claims.serve_inventory(call.channels.output())),
        None => std::future::ready(Ok(())).boxed(),
    })
}

fn volumes(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let start = Message::decode(call.request)?;
    Ok(match call.context.claims.clone() {
        Some(claims) => box_handler(claims.serve(start, call.channels.output())),
        None => std::future::ready(Ok(())).boxed(),
    })
}

pub(super) fn box_handler<E: std::error::Error + Send + Sync + 'static>(
    run: impl Future<Output = Result<(), E>> + Send + 'static,
) -> StreamFuture {
    run.map_err(|error| Error::Handler(Box::new(error))).boxed()
}
