//! Tests the console's HTTP API on a server, in `bossctl ui` and in `bossctl serve`. The cases are
//! in `console_api/cases.py`.

use std::fs;

use boss_base::clock::{Clock, SystemClock};
use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    identity_provider::IdentityProvider,
    kubernetes_clients::Clients,
    serve::Serve,
    tokens,
};
use bossctl_bootstrap::dev::shell_image;
use serde_json::json;

/// How long servers accept a token after its expiry.
const LEEWAY_SECONDS: u64 = 5;

#[tokio::test(flavor = "multi_thread")]
async fn the_console_api_handles_logins_and_actions_and_rejects_other_origins_and_tenants() {
    if !Clients::are_installed() {
        return;
    }
    let provider = IdentityProvider::start().await.expect("a port is free");
    let mut cluster = Cluster::prepare(Spec { servers: 1, nodes: 1, ..Spec::default() });
    shell_image::preload(cluster.layout()).expect("this machine has a shell");
    cluster.enable_proxy("");
    provider.configure(&cluster).expect("the directory is writable");
    let cluster = cluster.bring_up().await;

    let clients = Clients::for_cluster(&cluster).await;
    let serve = Serve::start(&cluster, &[]).await;
    let bossctl = Bossctl::of(&cluster);
    let public = bossctl.run(&["ui", "--no-open", "--listen", "0.0.0.0:0"]).await;
    assert!(public.code == 2 && public.stderr.contains("loopback"), "{public:?}");
    let ui = bossctl.start(&["ui", "--no-open", "--listen", "127.0.0.1:0"], None);
    let printed = async || ui.stdout().strip_suffix("/ui/\n").map(str::to_owned).ok_or(ui.stderr());
    let url = cluster.wait("bossctl ui has printed its URL", printed).await;

    // The script uses the first token that has not expired, so a slow host cannot fail the test.
    let now = SystemClock.unix_seconds();
    let expiring = [3, 6, 12, 24, 48, 96].map(|remaining_seconds: u64| {
        let mut claims = tokens::claims(&cluster, "brief", &["system:admins"]);
        claims["iat"] = json!(now - 300);
        claims["nbf"] = json!(now - 300);
        claims["exp"] = json!(now + remaining_seconds - LEEWAY_SECONDS);
        tokens::sign(&cluster, &claims)
    });
    let settings = json!({
        "server": format!("https://{}", cluster.addresses(1).api), "ca": cluster.ca_pem(),
        "ui": url, "serve": serve.url(), "node": cluster.node_name(0), "expiring": expiring,
        "admin": cluster.token("admin", &["system:admins"]),
        "viewer": cluster.token("viewer", &[]), "tenant": cluster.token("tenant", &[]),
    });
    let path = cluster.dir().join("console.json");
    fs::write(&path, settings.to_string()).expect("the directory is writable");
    let script = format!("{}/tests/system/console_api/cases.py", env!("CARGO_MANIFEST_DIR"));
    clients.python.succeed(&[script, path.display().to_string()]).await;
}
