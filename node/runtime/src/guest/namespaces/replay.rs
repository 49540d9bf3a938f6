//! Replays the final output of a main process that exited before the caller had read it.

use std::fs;

use boss_sandbox::{
    attach::{AttachFrame, AttachInfo, Decoder, FRAME_BYTES_MAX},
    files::{self, ExitKind},
};

use super::{monitor::Monitor, process::Sink};
use crate::guest::{Error, Outcome};

pub(super) async fn replay(
    monitor: &Monitor,
    after: u64,
    sink: &mut Sink,
) -> Result<Outcome, Error> {
    let exit = monitor.exit().ok_or(Error::NotRunning)?;
    let frames = match exit.kind {
        // The process never ran, although its shim may have, so only the reason is reported.
        ExitKind::NotStarted { .. } => Vec::new(),
        _ => fs::read(monitor.dir.join(files::FINAL_OUTPUT)).map_err(|_| Error::NotRunning)?,
    };
    let mut decoder = Decoder::default();
    let mut offset = 0;
    for bytes in frames.chunks(FRAME_BYTES_MAX) {
        decoder.push(bytes);
        while let Some(frame) = decoder.decode()? {
            let (frame, end) = trim_to_offset(frame, offset, after);
            offset = end;
            let frame = match frame {
                // The caller was attached to the monitor before.
                Some(AttachFrame::Attached(info)) if sink.offset.is_some() => {
                    (info.offset > after).then(|| AttachFrame::Skipped(info.offset - after))
                }
                frame => frame,
            };
            if let Some(frame) = frame {
                sink.send(frame).await;
            }
        }
    }
    Ok(exit.into_process_exit().into())
}

/// Returns the part of a frame that lies beyond offset `after`, and the frame's end offset.
fn trim_to_offset(frame: AttachFrame, frame_offset: u64, after: u64) -> (Option<AttachFrame>, u64) {
    match frame {
        AttachFrame::Attached(info) => {
            let offset = info.offset.max(after);
            let position = info.offset;
            (Some(AttachFrame::Attached(AttachInfo { offset, ..info })), position)
        }
        AttachFrame::Output(stream, bytes) => {
            let end = frame_offset + bytes.len() as u64;
            let skipped = usize::try_from(after.saturating_sub(frame_offset)).unwrap_or(usize::MAX);
            let rest = bytes.get(skipped..).filter(|rest| !rest.is_empty());
            (rest.map(|rest| AttachFrame::Output(stream, rest.to_vec())), end)
        }
        _ => (None, frame_offset),
    }
}

#[cfg(test)]
mod tests {
    use boss_sandbox::logs::record::Stream;

    use super::*;

    #[test]
    fn final_output_is_replayed_from_the_callers_offset() {
        let frames = [
            AttachFrame::Attached(AttachInfo { offset: 10, ..AttachInfo::default() }),
            AttachFrame::Output(Stream::Stdout, b"abc".to_vec()),
            AttachFrame::Output(Stream::Stderr, b"def".to_vec()),
        ];
        let replayed_text = |after| {
            let mut position = 0;
            let mut text = String::new();
            for frame in frames.clone() {
                let (frame, end) = trim_to_offset(frame, position, after);
                position = end;
                match frame {
                    Some(AttachFrame::Output(_, bytes)) => text += &String::from_utf8_lossy(&bytes),
                    Some(AttachFrame::Attached(info)) => text += &format!("{}:", info.offset),
                    _ => {}
                }
            }
            text
        };
        assert_eq!(
            [0, 11, 14, 16].map(replayed_text),
            ["10:abcdef", "11:bcdef", "14:ef", "16:"].map(str::to_owned)
        );
    }
}
