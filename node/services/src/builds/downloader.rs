//! Makes a sandbox run the agent's own downloader, so that `ADD URL` needs nothing from the image.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use boss_base::tls::system_ca_bundle;
use boss_dockerfile::{Copy, CopySource};
use boss_node_images::build::download;
use boss_sandbox::{Spec, Workload, container::Mount, variables::escape};

/// The directory in the sandbox for the program and the files that it needs.
const DIR: &str = "/.boss-downloader";

/// Sets the sandbox's command, and mounts the agent's executable and CA certificates.
pub(super) fn install(copy: &Copy, spec: &mut Spec) -> io::Result<()> {
    let Workload::Container(container) = &mut spec.workload else { return Ok(()) };
    let mut mount = |source: &str| {
        // The kernel appends this to the path of a file that an upgrade has replaced.
        let source = PathBuf::from(source.trim_end_matches(" (deleted)"));
        let target = Path::new(DIR).join(source.file_name().unwrap_or_default());
        let path = escape(&target.to_string_lossy());
        container.mounts.push(Mount { source, target, read_only: true, ..Mount::default() });
        path
    };
    let mut command = Vec::new();
    for library in shared_libraries(&fs::read_to_string("/proc/self/maps")?) {
        let path = mount(library);
        if path.contains("/ld-") {
            command = vec![path, "--library-path".to_owned(), DIR.to_owned()];
        }
    }
    command
        .extend([mount(&std::env::current_exe()?.to_string_lossy()), download::COMMAND.to_owned()]);
    if let Some(bundle) = system_ca_bundle() {
        spec.env.push(("SSL_CERT_FILE".to_owned(), mount(&bundle.to_string_lossy())));
    }
    for (index, source) in copy.sources.iter().enumerate() {
        if let CopySource::Url { url, .. } = source {
            command.extend([format!("/{}", download::file_name(index).display()), escape(url)]);
        }
    }
    spec.program = command.remove(0);
    spec.args = command;
    Ok(())
}

/// The dynamic loader and the libraries in a memory map. A static executable has none.
fn shared_libraries(maps: &str) -> BTreeSet<&str> {
    let paths = maps.lines().filter_map(|line| Some(&line[line.find('/')?..]));
    paths.filter(|path| path.rsplit('/').next().is_some_and(|name| name.contains(".so"))).collect()
}
