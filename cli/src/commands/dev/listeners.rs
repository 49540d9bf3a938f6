//! Enables the sandbox proxy and, on request, Ingress listeners on each server of a local cluster,
//! within the server's range of ten ports.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    net::SocketAddr,
    path::Path,
};

use bossctl_bootstrap::{dev, provision::Cluster};
use bossctl_runtime::{Failure, terminal};

/// Browsers and curl resolve every name below `localhost` to this machine.
const SANDBOX_DOMAIN: &str = "boss.localhost";

pub(super) fn enable(cluster: &Cluster, with_ingress: bool) -> Result<(), Failure> {
    let mut has_new_ingress = false;
    for (index, server) in cluster.plan().servers.iter().enumerate() {
        let path = cluster.server_directory(server).join("server.toml");
        let added = add_sections(&path, &server.api, with_ingress);
        let added = added.map_err(|source| dev::Error::Io { path, source })?;
        has_new_ingress |= added.is_some();
        if let (0, Some([http, https])) = (index, added) {
            terminal::note(&format!("Ingresses are served at http://{http} and https://{https}"));
        }
    }
    if has_new_ingress && dev::members(cluster)?.iter().any(|member| member.pid.is_some()) {
        let down = dev::command_line("down", cluster.directory());
        terminal::note(&format!("running servers must be restarted to serve Ingresses: {down}"));
    }
    Ok(())
}

/// Appends the sections that the file lacks. Returns the HTTP and HTTPS addresses if it added
/// `[ingress]`.
fn add_sections(path: &Path, api: &str, with_ingress: bool) -> io::Result<Option<[SocketAddr; 2]>> {
    // Leave an invalid file alone: the server reports the error better.
    let Ok(table) = fs::read_to_string(path)?.parse::<toml::Table>() else { return Ok(None) };
    let api: SocketAddr = api.parse().map_err(io::Error::other)?;
    let [http, https, proxy] =
        [3, 4, 5].map(|n| SocketAddr::new(api.ip(), api.port().saturating_add(n)));
    let mut file = OpenOptions::new().append(true).open(path)?;
    if !table.contains_key("proxy") {
        let url = format!("http://{SANDBOX_DOMAIN}:{}", proxy.port());
        file.write_all(format!("\n[proxy]\nhttp = \"{proxy}\"\nurl = \"{url}\"\n").as_bytes())?;
    }
    if !with_ingress || table.contains_key("ingress") {
        return Ok(None);
    }
    file.write_all(format!("\n[ingress]\nhttp = \"{http}\"\nhttps = \"{https}\"\n").as_bytes())?;
    Ok(Some([http, https]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_section_is_added_once() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "id = 1").unwrap();
        for (with_ingress, is_added) in [(false, false), (true, true), (true, false)] {
            let added = add_sections(file.path(), "127.0.0.1:7410", with_ingress).unwrap();
            assert_eq!(added.is_some(), is_added);
        }
        let expected = "id = 1\n[proxy]\nhttp = \"127.0.0.1:7415\"\nurl = \"http://boss.localhost:7415\"\n\
            \n[ingress]\nhttp = \"127.0.0.1:7413\"\nhttps = \"127.0.0.1:7414\"\n";
        assert_eq!(fs::read_to_string(&file).unwrap(), expected);
    }
}
