//! Serves the calls of reverse forwards. The server has authorized them.

use std::{io, time::Duration};

use boss_client::tunnel::{Incoming, Refusal, Socket, write_message};
use boss_proto::{ids::Uid, v1::ReverseForwardEvent};
use tokio::{
    io::{AsyncReadExt, WriteHalf},
    time::{MissedTickBehavior, interval, sleep},
};

use super::{
    StreamContext,
    hibernation::{Hold, while_awake},
    router::unknown_path,
};
use crate::{reverse_ports::Lease, sandbox_index::SandboxIndex};

/// The interval at which a failed listener is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Waiting connections are announced again after this many intervals. Each repetition costs a slow
/// client another call.
const REPEAT_TICKS: u32 = 5;
/// How long the port's previous forward gets to end. Its client may have just closed it.
const HANDOVER_DELAY: Duration = Duration::from_millis(250);

/// Serves `/reverse/UID/PORT/ID/CALL`. The call is `listen`, `confirm` or a connection's number.
pub(super) async fn serve(call: Incoming, context: &StreamContext) {
    let path = call.path().to_owned();
    let segments: Vec<&str> = path.split('/').collect();
    let [_, _, pod, port, owner, action] = segments[..] else {
        return call.refuse(&unknown_path());
    };
    let Ok(port) = port.parse() else { return call.refuse(&unknown_path()) };
    let pod = Uid::from(pod);
    let index = &context.index;
    let ports = &index.reverse_ports;
    if let Ok(number) = action.parse() {
        let Some((connection, _slot)) = ports.take(&pod, port, owner, number) else {
            return call.refuse(&Refusal::PortClosed);
        };
        let Ok(stream) = call.accept() else { return };
        let _busy = index.busy(&pod);
        return while_awake(index, &pod, Hold::All, async {
            drop(stream.bridge(connection).await)
        })
        .await;
    }
    let mut lease = ports.lease(&pod, port, owner);
    if lease.is_err() {
        sleep(HANDOVER_DELAY).await;
        lease = ports.lease(&pod, port, owner);
    }
    let mut lease = match lease {
        Ok(lease) => lease,
        Err(problem) => return call.refuse(&Refusal::Failed(problem)),
    };
    if action == "confirm" {
        let _busy = index.wake(&pod).await;
        return match lease.port.listen(index).await {
            Ok(()) => call.confirm(),
            Err(problem) => call.refuse(&Refusal::Failed(problem)),
        };
    }
    let Ok(stream) = call.accept() else { return };
    let (mut reader, writer) = tokio::io::split(Socket::start(&context.tasks, stream, ()));
    // The server sends one byte if the client will not reconnect.
    let is_closed = tokio::select! {
        biased;
        byte = reader.read_u8() => byte.is_ok(),
        _ = announce(&lease, index, writer) => false,
    };
    lease.is_closed = is_closed;
}

async fn announce(
    Lease { port, .. }: &Lease,
    index: &SandboxIndex,
    mut writer: WriteHalf<Socket>,
) -> io::Result<()> {
    let mut changes = port.changes.subscribe();
    let mut retries = interval(RETRY_INTERVAL);
    retries.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut reported = None;
    let mut announced = 0;
    let mut announced_before_tick = 0;
    let mut ticks = 0;
    loop {
        let is_tick = tokio::select! {
            _ = retries.tick() => true,
            _ = changes.changed() => false,
        };
        let mut overdue = 0;
        if is_tick {
            ticks = (ticks + 1) % REPEAT_TICKS;
            if ticks == 0 {
                overdue = std::mem::replace(&mut announced_before_tick, announced);
            }
            let problem = port.listen(index).await.err().unwrap_or_default();
            if reported.replace(problem.clone()).as_ref() != Some(&problem) {
                let event = ReverseForwardEvent { problem, ..Default::default() };
                write_message(&mut writer, &event).await?;
            }
        }
        for connection in port.pending() {
            if connection <= overdue || connection > announced {
                announced = announced.max(connection);
                let event = ReverseForwardEvent { connection, ..Default::default() };
                write_message(&mut writer, &event).await?;
            }
        }
    }
}
