//! Gives callers the whole `ErrorInfo` of a server's error. [`crate::Error`] holds only a part of it,
//! and cannot gain fields without breaking the programs that construct it.

use std::cell::Cell;

use boss_proto::v1::ErrorInfo;

tokio::task_local! {
    static LAST: Cell<Option<ErrorInfo>>;
}

/// Runs `request`, and also returns the last `ErrorInfo` that a server has sent for it. Errors that
/// other tasks receive, such as those of a [`crate::WriteStream`], are not included.
pub async fn with_error_info<T>(request: impl Future<Output = T>) -> (T, Option<ErrorInfo>) {
    LAST.scope(Cell::new(None), async { (request.await, LAST.with(Cell::take)) }).await
}

pub(crate) fn record(info: &ErrorInfo) {
    // It fails if no caller has asked.
    LAST.try_with(|last| last.set(Some(info.clone()))).ok();
}
