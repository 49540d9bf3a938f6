//! `bossctl dev up --ingress`: gives each server of a local cluster an Ingress listener, at two of its ten ports.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    net::SocketAddr,
    path::Path,
};

use crate::{dev, failure::Failure, provision::Cluster, terminal};

pub(super) fn enable(cluster: &Cluster) -> Result<(), Failure> {
    let mut has_changed = false;
    for (index, server) in cluster.plan().servers.iter().enumerate() {
        let path = cluster.server_directory(server).join("server.toml");
        let added =
            add_section(&path, &server.api).map_err(|source| dev::Error::Io { path, source })?;
        has_changed |= added.is_some();
        if let (0, Some([http, https])) = (index, added) {
            terminal::note(&format!("Ingresses are served at http://{http} and https://{https}"));
        }
    }
    if has_changed && dev::members(cluster)?.iter().any(|member| member.pid.is_some()) {
        let down = dev::command_line("down", cluster.directory());
        terminal::note(&format!("servers that are running do so after a restart: {down}"));
    }
    Ok(())
}

/// The addresses for HTTP and HTTPS; `None` if the file has the section already.
fn add_section(path: &Path, api: &str) -> io::Result<Option<[SocketAddr; 2]>> {
    if fs::read_to_string(path)?.parse::<toml::Table>().is_ok_and(|it| it.contains_key("ingress")) {
        return Ok(None);
    }
    let api: SocketAddr = api.parse().map_err(io::Error::other)?;
    let [http, https] = [3, 4].map(|n| SocketAddr::new(api.ip(), api.port().saturating_add(n)));
    let section = format!("\n[ingress]\nhttp = \"{http}\"\nhttps = \"{https}\"\n");
    OpenOptions::new().append(true).open(path)?.write_all(section.as_bytes())?;
    Ok(Some([http, https]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_section_is_added_once() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "id = 1").unwrap();
        assert!(add_section(file.path(), "127.0.0.1:7410").unwrap().is_some());
        assert!(add_section(file.path(), "127.0.0.1:7410").unwrap().is_none());
        let expected = "id = 1\n[ingress]\nhttp = \"127.0.0.1:7413\"\nhttps = \"127.0.0.1:7414\"\n";
        assert_eq!(fs::read_to_string(&file).unwrap(), expected);
    }
}
