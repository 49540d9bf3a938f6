//! Evaluates `COPY` and `ADD`.

use super::{Planner, StageState, values};
use crate::{
    Copy, CopySource, Error, Source, apply_mode,
    instruction::{Instruction, Keyword},
    lexer::heredoc_marker,
    pattern::normalize,
};

/// The maximum length of a path or a pattern.
const PATH_BYTES_MAX: usize = 4096;

impl Planner<'_> {
    pub(super) fn copy(
        &mut self,
        instruction: &Instruction,
        state: &StageState,
    ) -> Result<Copy, Error> {
        let from = self.source(instruction.flag("from"), state, instruction.line)?;
        let scope = self.scope(&state.variables);
        let is_set =
            |flag| values::boolean(flag, instruction.flag(flag)).map(Option::unwrap_or_default);
        let is_heredoc = |arg: &str| !instruction.is_json && heredoc_marker(arg).is_some();
        let (target, sources) = instruction.args.split_last().expect("the arguments are validated");
        if is_heredoc(target) {
            return Err(Error::invalid("destination", target, "a path"));
        }
        let mut copy = Copy {
            from,
            sources: Vec::new(),
            destination: destination(&scope.expand(target)?, state),
            owner: scope.expand(instruction.flag("chown"))?,
            mode: scope.expand(instruction.flag("chmod"))?,
            link: is_set("link")?,
            parents: is_set("parents")?,
            exclude: instruction.flag_values("exclude").map(str::to_owned).collect(),
        };
        apply_mode(&copy.mode, 0, false)
            .ok_or_else(|| Error::invalid("mode", &copy.mode, "a mode such as 755 or u+x"))?;
        let checksum = scope.expand(instruction.flag("checksum"))?;
        let unpack = values::boolean("unpack", instruction.flag("unpack"))?;
        let is_add = instruction.keyword == Keyword::Add;
        for source in sources.iter().filter(|source| !is_heredoc(source)) {
            let source = scope.expand(source)?;
            copy.sources.push(
                match (source.contains("://") || source.starts_with("git@"), is_add) {
                    (true, true) => download(source, &checksum, unpack.unwrap_or(false))?,
                    (true, false) => return Err("COPY cannot download a URL: use ADD".into()),
                    (false, _) => CopySource::Path {
                        pattern: pattern(&source, &copy)?,
                        unpack: unpack.unwrap_or(is_add),
                    },
                },
            );
        }
        for heredoc in &instruction.heredocs {
            let content = if heredoc.expands {
                scope.expand_heredoc(&heredoc.body)?
            } else {
                heredoc.body.clone()
            };
            copy.sources.push(CopySource::Inline { name: file_name(&heredoc.name), content });
        }
        if !checksum.is_empty() && !matches!(copy.sources[..], [CopySource::Url { .. }]) {
            return Err("--checksum needs exactly one source, which is a URL".into());
        }
        Ok(copy)
    }
}

fn destination(written: &str, state: &StageState) -> String {
    let path = state.absolute(written);
    let is_directory = matches!(written.rsplit('/').next(), Some("" | "."));
    if is_directory && path != "/" { path + "/" } else { path }
}

fn pattern(written: &str, copy: &Copy) -> Result<String, Error> {
    let path = source_path(written, &copy.from)?;
    Ok(match written.split_once("/./").filter(|_| copy.parents) {
        Some((base, kept)) if !normalize(base).is_empty() => {
            format!("/{}/./{}", normalize(base), normalize(kept))
        }
        _ => path,
    })
}

/// Makes the source of a copy or a mount absolute.
pub(super) fn source_path(written: &str, from: &Source) -> Result<String, Error> {
    if written.len() > PATH_BYTES_MAX {
        return Err(Error::invalid("source", written, &format!("at most {PATH_BYTES_MAX} bytes")));
    }
    let depth = written.split('/').try_fold(0usize, |depth, component| match component {
        "" | "." => Some(depth),
        ".." => depth.checked_sub(1),
        _ => Some(depth + 1),
    });
    if depth.is_none() && *from == Source::Context {
        let advice = "use a path inside it, or build a parent directory with -f";
        return Err(format!("{written:?} is outside the build context: {advice}").into());
    }
    Ok(format!("/{}", normalize(written)))
}

/// The last component of a path, or the name that BuildKit gives to a download without one.
pub(super) fn file_name(path: &str) -> String {
    normalize(path).rsplit('/').find(|name| !name.is_empty()).unwrap_or("__unnamed__").to_owned()
}

fn download(url: String, checksum: &str, unpack: bool) -> Result<CopySource, Error> {
    let address = url.split(['?', '#']).next().unwrap_or_default();
    let http = address.strip_prefix("https://").or(address.strip_prefix("http://"));
    let Some(address) = http.filter(|address| !address.ends_with(".git")) else {
        return Err(
            "ADD supports only HTTP and HTTPS downloads: for a Git repository, use RUN git clone"
                .into(),
        );
    };
    let is_digest = |hex: &str| hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !checksum.is_empty() && !checksum.strip_prefix("sha256:").is_some_and(is_digest) {
        return Err(Error::invalid("checksum", checksum, "sha256: and 64 hexadecimal digits"));
    }
    let path = address.split_once('/').map_or("", |(_, path)| path);
    let name = file_name(&percent_encoding::percent_decode_str(path).decode_utf8_lossy());
    Ok(CopySource::Url { url, name, checksum: checksum.to_ascii_lowercase(), unpack })
}
