//! `boss-wasm` compiles, downloads and runs WebAssembly modules. It is started only by `boss-node`.
//!
//! - `compile` reads a module from standard input and writes machine code to standard output.
//! - `fetch URL ROOT NETWORK` writes a download to standard output.
//! - `run COMPILED FUNCTION PORT MEMORY MESSAGE PROGRAM ARGS...` is the process of a sandbox; see [`run::Options`].

mod fetch;
mod host;
mod module;
mod process;
#[path = "../../images/src/redirect.rs"]
#[allow(unreachable_pub, reason = "the file is also a public module of boss-node-images")]
mod redirect;
mod run;
mod serve;

use std::{
    env,
    io::{self, Read, Write},
    process::ExitCode,
};

use wasmtime::{Result, bail};

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let result = match &args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["run", ..] => run::Options::parse(&args[1..]).map(|options| run::run(options)),
        ["compile"] => compile(),
        ["fetch", url, root, network] => fetch::run(url, root, network),
        ["--version"] => {
            writeln!(io::stdout(), "boss-wasm {}", env!("CARGO_PKG_VERSION")).map_err(Into::into)
        }
        _ => usage(),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn usage<T>() -> Result<T> {
    bail!("boss-node starts this program; to run a module: bossctl run --class wasm ./module.wasm")
}

fn compile() -> Result<()> {
    process::confine_compiler()?;
    let mut source = Vec::new();
    io::stdin().read_to_end(&mut source)?;
    let module = module::Module::compile(&module::engine()?, &source)?;
    module.link()?;
    io::stdout().write_all(&module.serialize()?)?;
    Ok(io::stdout().flush()?)
}
