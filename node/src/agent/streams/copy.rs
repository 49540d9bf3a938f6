//! Copies files out of a sandbox or into it. A helper process does the work, as the sandbox's user; this passes the archive on.
//! Knows no permissions.

use std::{
    io,
    process::{ExitStatus, Stdio},
};

use boss_base::archive::Totals;
use boss_proto::{
    limits::EXEC_MESSAGE_BYTES_MAX,
    streams::Copy,
    v1::{self, copy_request::Body as Said, copy_response::Body as Answer},
};
use boss_sandbox::copy::{self, Way};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    process::{ChildStdin, Command},
};

use crate::agent::{
    sandbox::Sandbox,
    streams::ends::{Input, Output},
};

/// One copy.
pub(crate) struct CopyStream {
    /// What is copied, and which way.
    pub(crate) start: v1::CopyStart,
    /// Whose files they are.
    pub(crate) sandbox: Sandbox,
    /// An archive, if it goes in.
    pub(crate) input: Input<Copy>,
    /// An archive, if it comes out, and last what was copied.
    pub(crate) output: Output<Copy>,
}

impl CopyStream {
    /// Copies, and says how much. Dropped half-way, the helper's input ends early, and it cleans up.
    pub(crate) async fn run(self) -> Result<(), String> {
        let Self { start, sandbox, input, output } = self;
        let way = match (start.into_pod, start.contents) {
            (false, _) => Way::Out,
            (true, false) => Way::As,
            (true, true) => Way::Into,
        };
        let (dir, running) = sandbox.files().await?;
        let failed = |error: io::Error| format!("the copy was given up: {error}");
        let mut child = Command::new("/proc/self/exe")
            .args(copy::arguments(&dir, way, &start.path, running.as_ref()))
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // Ctrl-C for the agent must not end it before it has cleaned up.
            .process_group(0)
            .kill_on_drop(way == Way::Out)
            .spawn()
            .map_err(failed)?;
        let given = give(child.stdin.take().filter(|_| way != Way::Out), input);
        let taken = take(child.stdout.take(), &output);
        let said = text_of(child.stderr.take());
        let ((), said) = tokio::select! {
            Err(error) = given => Err(error),
            ended = async { tokio::try_join!(taken, said) } => ended,
        }
        .map_err(failed)?;
        let Totals { entries, bytes, skipped } =
            totals(child.wait().await.map_err(failed)?, &said)?;
        let end = Answer::End(v1::CopyEnd { entries, bytes, skipped });
        let _ = output.send(&v1::CopyResponse { body: Some(end) }).await;
        Ok(())
    }
}

async fn give(stdin: Option<ChildStdin>, mut input: Input<Copy>) -> io::Result<()> {
    let Some(mut stdin) = stdin else { return Ok(()) };
    loop {
        let (frame, is_last) = match input.next().await.and_then(|said| said.body) {
            Some(Said::Archive(bytes)) if bytes.is_empty() => continue,
            Some(Said::Archive(bytes)) => (copy::frame(&bytes), false),
            Some(Said::End(_)) => (copy::frame(&[]), true),
            Some(Said::Start(_)) | None => {
                let problem = "the sender has left half-way";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, problem));
            }
        };
        // A helper that has stopped reading says why.
        if stdin.write_all(&frame).await.is_err() || is_last {
            return Ok(());
        }
    }
}

async fn take(stdout: Option<impl AsyncRead + Unpin>, output: &Output<Copy>) -> io::Result<()> {
    let Some(mut stdout) = stdout else { return Ok(()) };
    let mut buffer = vec![0; EXEC_MESSAGE_BYTES_MAX];
    loop {
        let length = stdout.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        let body = Answer::Archive(buffer[..length].to_vec().into());
        let sent = output.send(&v1::CopyResponse { body: Some(body) }).await;
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
    }
}

async fn text_of(stderr: Option<impl AsyncRead + Unpin>) -> io::Result<String> {
    let mut bytes = Vec::new();
    if let Some(stderr) = stderr {
        stderr.take(4_096).read_to_end(&mut bytes).await?;
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn totals(status: ExitStatus, said: &str) -> Result<Totals, String> {
    let numbers: Vec<u64> = said.split(' ').map_while(|word| word.parse().ok()).collect();
    match numbers[..] {
        [entries, bytes, skipped] if status.success() => Ok(Totals { entries, bytes, skipped }),
        _ if said.is_empty() => Err(format!("the copy was given up: {status}")),
        _ => Err(said.to_owned()),
    }
}
