//! The streams that read, store and transfer sandbox records. A simulated node has no records.

use std::io;

use boss_proto::{
    history::{ExportRecords, ImportRecords, ReadRecord},
    ids::Uid,
    v1,
};
use prost::Message;

use super::{
    Error, StreamFuture,
    router::{StreamCall, box_handler},
};

pub(super) fn read(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let mut request = v1::ReadPodRecordRequest::decode(call.request)?;
    request.exists &= !call.context.index.is_deleted(&Uid::from(request.pod_uid.as_str()));
    let records = call.context.index.records.get().cloned();
    let output = call.channels.output::<ReadRecord>();
    Ok(box_handler(async move {
        let Some(records) = records else { return Ok(()) };
        let Some(record) = records.read(request).await? else { return Ok(()) };
        output.send(&record).await.map_err(io::Error::other)
    }))
}

pub(super) fn store(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let request = v1::ReplicateRecordsRequest::decode(call.request)?;
    let records = call.context.index.records.get().cloned();
    Ok(box_handler(async move {
        let Some(records) = records else { return Err(io::ErrorKind::Unsupported.into()) };
        records.store(request.records).await
    }))
}

pub(super) fn export(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let records = call.context.index.records.get().cloned();
    let output = call.channels.output::<ExportRecords>();
    Ok(box_handler(async move {
        let Some(records) = records else { return Ok(()) };
        records.export(&output).await
    }))
}

pub(super) fn import(call: StreamCall<'_>) -> Result<StreamFuture, Error> {
    let records = call.context.index.records.get().cloned();
    let (input, output) = call.channels.split::<ImportRecords>();
    Ok(box_handler(async move {
        let Some(records) = records else { return Err(io::ErrorKind::Unsupported.into()) };
        records.import(input, &output).await
    }))
}
