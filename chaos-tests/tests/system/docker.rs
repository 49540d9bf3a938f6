//! Tests the Docker Engine API of `bossctl serve` with the real Docker clients.

mod attach;
mod binds;
mod buildx;
mod compose;
mod containers;
mod images;
mod networks;

/// The path of a script in this module's directory.
fn script(name: &str) -> String {
    format!("{}/tests/system/docker/{name}", env!("CARGO_MANIFEST_DIR"))
}
