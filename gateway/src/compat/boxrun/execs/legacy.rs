//! Cancellation in boxes of release 0.3.0, whose records do not show why a command was killed. The
//! record of a second command marks the exec as canceled, even if that command fails to start.

use boss_client::{
    Sandbox,
    sandbox::{Command, CommandOptions},
};
use boss_proto::v1;

use super::SIGKILL;

pub(super) fn marker_id(id: &str) -> String {
    format!("canceled_{id}")
}

pub(super) async fn mark_canceled(sandbox: &Sandbox, record: &v1::Command) {
    if needs_marker(record) {
        let marker = Command { background: true, ..Command::new(["true"]) };
        let options = CommandOptions { id: marker_id(&record.id), ..CommandOptions::default() };
        let _ = sandbox.start_command(marker, options).await;
    }
}

pub(super) async fn is_marked(sandbox: &Sandbox, record: &v1::Command) -> bool {
    needs_marker(record) && sandbox.command(marker_id(&record.id)).get().await.is_ok()
}

fn needs_marker(record: &v1::Command) -> bool {
    record.signal == SIGKILL && !record.killed_by_request
}
