//! Probes the readiness endpoint of a server.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// A live server responds immediately, and a dead one must not delay the probes of the others.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The response size limit, large enough for a list of failed readiness checks.
const RESPONSE_BYTES_MAX: u64 = 16 * 1024;

/// The result of a readiness probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// The server is ready.
    Ready,
    /// The server is running but not ready, for this reason.
    NotReady(String),
    /// The server did not respond.
    Unreachable(String),
}

/// Requests `/readyz` at `address`.
pub async fn ready(address: &str) -> Health {
    match timeout(RESPONSE_TIMEOUT, get(address, "/readyz")).await {
        Err(_) => Health::Unreachable("no response within the timeout".to_owned()),
        Ok(Err(error)) => Health::Unreachable(error.to_string()),
        Ok(Ok(response)) => parse_response(&response),
    }
}

async fn get(address: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

fn parse_response(response: &str) -> Health {
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((response, ""));
    let status = head.strip_prefix("HTTP/1.").and_then(|rest| rest.split(' ').nth(1));
    match status {
        Some("200") => Health::Ready,
        Some(status) => {
            let reason = body
                .lines()
                .map(str::trim)
                .find(|line| !line.is_empty())
                .unwrap_or("no reason given");
            Health::NotReady(format!("{status}: {reason}"))
        }
        None => Health::Unreachable("the process on this port is not a boss-server".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn responses_are_classified_by_status() {
        for (response, expected) in [
            ("HTTP/1.1 200 OK\r\n\r\nok", Health::Ready),
            ("HTTP/1.0 200 OK\r\nA: b\r\n\r\n", Health::Ready),
            (
                "HTTP/1.1 503 Service Unavailable\r\n\r\n\nno leader\n",
                Health::NotReady("503: no leader".into()),
            ),
            ("HTTP/1.1 404 Not Found\r\n\r\n", Health::NotReady("404: no reason given".into())),
            (
                "SSH-2.0-x\r\n",
                Health::Unreachable("the process on this port is not a boss-server".into()),
            ),
            ("", Health::Unreachable("the process on this port is not a boss-server".into())),
        ] {
            assert_eq!(parse_response(response), expected, "{response}");
        }
    }

    #[tokio::test]
    async fn a_port_without_a_server_is_unreachable() {
        let address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        assert!(matches!(ready(&address.to_string()).await, Health::Unreachable(_)));
    }
}
