//! Loads the AppArmor profile of containers, and decides which of them get it.

use std::{io, path::Path, process::Stdio, time::Duration};

use boss_base::apparmor;
use boss_sandbox::{Spec, Workload};
use tokio::{io::AsyncWriteExt, process::Command, sync::Mutex};

const SOURCE: &str = include_str!("boss-default.apparmor");
/// Without a declared ABI, AppArmor 3 and later ignore network rules on most kernels. Earlier
/// versions have neither this file nor the declaration.
const ABI_FILE: &str = "/etc/apparmor.d/abi/3.0";
const PARSER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq)]
enum LastLoad {
    Never,
    Succeeded,
    Failed,
}

/// Shared by all providers, like the kernel's profiles.
static LAST_LOAD: Mutex<LastLoad> = Mutex::const_new(LastLoad::Never);

/// Returns whether the container gets the profile, which is then loaded.
pub(crate) async fn prepare(spec: &Spec) -> bool {
    let Workload::Container(container) = &spec.workload else { return false };
    // A nested runtime must be able to give its own containers their profiles.
    if container.security.privileged || container.without_apparmor {
        return false;
    }
    let mut last_load = LAST_LOAD.lock().await;
    let Ok(is_loaded) = apparmor::is_loaded() else { return false };
    // The first load replaces the profile of another release. `aa-remove-unknown` can remove it later.
    if *last_load == LastLoad::Failed || (*last_load == LastLoad::Succeeded && is_loaded) {
        return is_loaded;
    }
    match tokio::time::timeout(PARSER_TIMEOUT, load()).await.map_err(io::Error::from).flatten() {
        Ok(()) => {
            *last_load = LastLoad::Succeeded;
            true
        }
        Err(error) => {
            tracing::warn!(%error, "apparmor_parser cannot load the profile of containers: install the package apparmor, and restart the agent");
            *last_load = LastLoad::Failed;
            is_loaded
        }
    }
}

async fn load() -> io::Result<()> {
    let mut command = Command::new("apparmor_parser");
    command.env("PATH", "/usr/local/sbin:/usr/sbin:/sbin:/usr/bin");
    command.args(["--replace", "--skip-cache"]).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let abi = if Path::new(ABI_FILE).exists() { "abi <abi/3.0>,\n" } else { "" };
    let source = format!("{abi}{SOURCE}");
    let mut parser = command.spawn()?;
    let written =
        parser.stdin.as_mut().expect("stdin is a pipe").write_all(source.as_bytes()).await;
    let output = parser.wait_with_output().await?;
    if output.status.success() {
        return written;
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
