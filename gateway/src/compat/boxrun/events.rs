//! Streams an exec's output as server-sent events: the retained output, then new output, then its
//! exit.

use std::{convert::Infallible, time::Duration};

use axum::body::Body;
use boss_client::sandbox::{CommandEvent, CommandStream};
use futures_util::{StreamExt, stream};
use http::{HeaderValue, Response, header::CACHE_CONTROL};
use serde_json::{Value, json};

use super::{
    execs::{Execs, check_id},
    problem::Problem,
};
use crate::compat::body;

const KEEP_ALIVE: Duration = Duration::from_secs(15);

pub(super) async fn follow(execs: Execs, id: &str) -> Result<Response<Body>, Problem> {
    let output = execs.sandbox.command(check_id(id)?).follow(0).await?;
    let events =
        Box::new(Events { execs, output, partial: Default::default(), seq: 0, is_finished: false });
    let texts = stream::unfold(events, |mut events| async move {
        let text = events.next().await?;
        Some((Ok::<_, Infallible>(text), events))
    });
    let texts =
        texts.filter(|text| std::future::ready(text.as_ref().is_ok_and(|chunk| !chunk.is_empty())));
    let mut response = body::with_content_type("text/event-stream", Body::from_stream(texts));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(response)
}

struct Events {
    execs: Execs,
    output: CommandStream,
    /// The incomplete UTF-8 sequence at the end of stdout and of stderr.
    partial: [Vec<u8>; 2],
    seq: u64,
    is_finished: bool,
}

impl Events {
    /// Returns the text of the next zero or more events.
    async fn next(&mut self) -> Option<String> {
        if self.is_finished {
            return None;
        }
        let Ok(event) = tokio::time::timeout(KEEP_ALIVE, self.output.next()).await else {
            return Some(": keep-alive\n\n".to_owned());
        };
        Some(match event {
            Ok(CommandEvent::Stdout(bytes)) => self.output(0, &bytes),
            Ok(CommandEvent::Stderr(bytes)) => self.output(1, &bytes),
            Ok(CommandEvent::Skipped(bytes)) => {
                self.log(1, &format!("[{bytes} bytes of output are no longer kept]\n"))
            }
            Ok(CommandEvent::Finished(record)) => {
                let exec = self.execs.to_exec(*record).await;
                self.exit(exec.exit_code(), exec.error())
            }
            Err(error) => self.exit(None, Some(error.to_string())),
        })
    }

    fn output(&mut self, stream: usize, bytes: &[u8]) -> String {
        let text = decode(&mut self.partial[stream], bytes);
        self.log(stream, &text)
    }

    fn log(&mut self, stream: usize, text: &str) -> String {
        if text.is_empty() {
            String::new()
        } else {
            self.event("log", Some(["stdout", "stderr"][stream]), text)
        }
    }

    fn exit(&mut self, code: Option<i32>, error: Option<String>) -> String {
        self.is_finished = true;
        let mut events = String::new();
        for (stream, rest) in std::mem::take(&mut self.partial).iter().enumerate() {
            events += &self.log(stream, &String::from_utf8_lossy(rest));
        }
        let mut exit = json!({ "exit_code": code });
        if let Some(error) = error {
            exit["error"] = Value::String(error);
        }
        events + &self.event("exit", None, &exit.to_string())
    }

    fn event(&mut self, name: &str, stream: Option<&str>, data: &str) -> String {
        let data = json!({ "stream": stream, "data": data, "seq": self.seq });
        self.seq += 1;
        format!("event: {name}\ndata: {data}\n\n")
    }
}

/// Decodes `rest` followed by `bytes`. An incomplete character at the end stays in `rest`, and
/// other invalid bytes become U+FFFD.
fn decode(rest: &mut Vec<u8>, bytes: &[u8]) -> String {
    rest.extend_from_slice(bytes);
    let last = rest.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
    let is_incomplete = std::str::from_utf8(last).is_err_and(|error| error.error_len().is_none());
    let complete_len = rest.len() - if is_incomplete { last.len() } else { 0 };
    let text = String::from_utf8_lossy(&rest[..complete_len]).into_owned();
    rest.drain(..complete_len);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_the_same_wherever_the_output_is_split() {
        let bytes = ["aé€😀".as_bytes(), b"\xff\xe2\x82z", "😀".as_bytes()].concat();
        for size in 1..=bytes.len() {
            let mut rest = Vec::new();
            let text: String = bytes.chunks(size).map(|chunk| decode(&mut rest, chunk)).collect();
            assert_eq!(text, String::from_utf8_lossy(&bytes), "{size}");
        }
    }
}
