//! `boss-node download FILE URL...` fetches the URLs of an `ADD`. It runs in the step's sandbox, so
//! the pod's DNS, egress rules and disk limit apply.

use std::{
    error::Error,
    ffi::OsString,
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::SystemTime,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use boss_base::tasks::Tasks;
use bytes::Bytes;
use http::{
    Request, Response, Uri,
    header::{AUTHORIZATION, HeaderName, LAST_MODIFIED, LOCATION, USER_AGENT},
};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::client::proxy::matcher::Matcher;
use percent_encoding::percent_decode_str;

use crate::{redirect, registry::Http};

/// The subcommand of `boss-node`.
pub const COMMAND: &str = "download";
const REDIRECTS_MAX: usize = 10;

/// The file in the sandbox's root directory for the source with this index.
pub fn file_name(index: usize) -> PathBuf {
    format!(".boss-download-{index}").into()
}

/// Runs the subcommand. The arguments are pairs of a file and its URL.
pub fn run(args: &mut dyn Iterator<Item = OsString>) -> ExitCode {
    let Err(error) = download_all(args) else { return ExitCode::SUCCESS };
    let hint = "check the URL and the build's egress rules";
    let _ = writeln!(io::stderr(), "cannot download: {error}; {hint}");
    ExitCode::FAILURE
}

fn download_all(mut args: impl Iterator<Item = OsString>) -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let tasks = Tasks::new();
        let client = Http::new(None, Arc::new(Matcher::from_env()), &tasks)?;
        while let (Some(file), Some(url)) = (args.next(), args.next()) {
            let response = get(&client, url.to_string_lossy().parse()?).await?;
            save(response, Path::new(&file)).await?;
        }
        Ok(())
    })
}

async fn get(client: &Http, mut url: Uri) -> Result<Response<Incoming>, Box<dyn Error>> {
    for _ in 0..=REDIRECTS_MAX {
        let host = url.host().unwrap_or_default().to_owned();
        let mut request = Request::get(&url).header(USER_AGENT, "boss");
        if let Some((login, _)) = url.authority().and_then(|text| text.as_str().rsplit_once('@')) {
            let login = STANDARD.encode(percent_decode_str(login).collect::<Vec<u8>>());
            request = request.header(AUTHORIZATION, format!("Basic {login}"));
        }
        let response = client.send(request.body(Bytes::new())?).await;
        let response = response.map_err(|error| format!("{host}: {error}"))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let location = header(&response, LOCATION).filter(|_| status.is_redirection());
        let next = location
            .and_then(|location| redirect::resolve(&url.to_string(), location).parse().ok());
        url = next.ok_or_else(|| format!("{host} responded with {status}"))?;
    }
    Err("too many redirects".into())
}

async fn save(mut response: Response<Incoming>, path: &Path) -> Result<(), Box<dyn Error>> {
    let mut file = File::create(path)?;
    while let Some(frame) = response.body_mut().frame().await {
        file.write_all(&frame?.into_data().unwrap_or_default())?;
    }
    let modified = header(&response, LAST_MODIFIED);
    let modified = modified.and_then(|date| httpdate::parse_http_date(date).ok());
    Ok(file.set_modified(modified.unwrap_or(SystemTime::UNIX_EPOCH))?)
}

fn header(response: &Response<Incoming>, name: HeaderName) -> Option<&str> {
    response.headers().get(name)?.to_str().ok()
}
