//! Tests of the front end, from Dockerfile text to plans. The long system test `dockerfiles` compares
//! whole images with BuildKit's.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::*;

const BASE_CONFIG: &str = r#"{"Env": ["PATH=/bin", "PORT=80"], "Cmd": ["sh"], "Labels": null}"#;

/// Plans as a server does: first without images, then with those that were asked for.
fn plan(text: &str) -> Result<Plan, Error> {
    let build_args = [("GIVEN", "flag"), ("http_proxy", "proxy")]
        .map(|(name, value)| (name.into(), value.into()))
        .into();
    let options = Options { build_args, architecture: "amd64".into(), ..Options::default() };
    let mut images = BTreeMap::new();
    loop {
        match Dockerfile::parse(text)?.plan(&options, &images)? {
            Planned::Ready(plan) => return Ok(plan),
            Planned::NeedsImages(uses) => {
                images
                    .extend(uses.into_iter().map(|image| {
                        (image.reference, serde_json::from_str(BASE_CONFIG).unwrap())
                    }));
            }
        }
    }
}

fn target(text: &str) -> Stage {
    plan(text).unwrap().stages.pop().unwrap()
}

fn last_run(text: &str) -> Run {
    let Operation::Run(run) = target(text).steps.pop().unwrap().operation else { panic!("{text}") };
    run
}

#[test]
fn variables_are_expanded_with_every_modifier() {
    for (word, expected) in [
        (r#"'$F'\$F"$PORT\"\n""#, r#"$F$F80"\n"#),
        ("${E:-a},${E-b},${U-${PORT}},${E:+c},${E+d}", "a,,80,,d"),
        ("${F#*/},${F##*/},${F%.*},${F%%.*}", "b/c.t.gz,c.t.gz,a/b/c.t,a/b/c"),
        (r"${F/\//-},${F//.?/}", "a-b/c.t.gz,a/b/cz"),
        ("$(date)$", "$(date)$"),
    ] {
        let stage = target(&format!("FROM base\nARG F=a/b/c.t.gz E=\nLABEL result={word}"));
        assert_eq!(stage.config.labels["result"], expected, "{word}");
    }
}

#[test]
fn arguments_are_visible_only_where_declared_and_stay_out_of_the_image() {
    let text = "ARG A=1 B=2\nFROM base AS one\nARG A GIVEN=default\nFROM one\nENV PORT=81 OLD=$PORT$B\nRUN true";
    let run = last_run(text);
    let env: Vec<_> = run.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
    assert_eq!(env, ["A=1", "GIVEN=flag", "OLD=80", "PATH=/bin", "PORT=81"]);
    assert_eq!(run.proxy_env.len(), 2);
    assert_eq!(target(text).config.env, ["PATH=/bin", "PORT=81", "OLD=80"]);
}

#[test]
fn a_plan_has_only_the_needed_stages_including_those_of_triggers() {
    let text = "FROM a AS Tool\nFROM b\nFROM c AS parent\nONBUILD COPY --from=tool x .\nFROM parent\nEXPOSE ${PORT:?}";
    let stages = plan(text).unwrap().stages;
    assert_eq!(
        stages.iter().map(|stage| &*stage.name).collect::<Vec<_>>(),
        ["parent", "tool", "stage-3"]
    );
    let step = &stages[2].steps[0];
    assert_eq!((step.line, step.operation.inputs()), (5, vec![&Source::Stage(1)]));
    assert!(stages[2].config.on_build.is_empty());
}

#[test]
fn commands_reach_the_shell_as_written_with_either_line_ending() {
    for (written, expected) in [
        ("a \\ \n# comment\n\n b $X", "a  b $X"),
        ("<<-E\n\t# kept\n\tE", "# kept\n"),
        ("cat << 'A' <<B\n1\nA\n2\nB", "cat << 'A' <<B\n1\nA\n2\nB"),
        ("echo ' <<A' <<<b", "echo ' <<A' <<<b"),
        ("echo $(( 1 << 2 ))", "echo $(( 1 << 2 ))"),
        ("[ -e x ]", "[ -e x ]"),
    ] {
        let text = format!("FROM base\nrun {written}\n");
        assert_eq!(last_run(&text).args, ["/bin/sh", "-c", expected]);
        assert_eq!(plan(&format!("\u{feff}{}", text.replace('\n', "\r\n"))), plan(&text));
    }
}

#[test]
fn errors_name_their_line_before_any_image_is_known() {
    for (instruction, problem) in [
        ("RUNN x", "unknown instruction"),
        ("COPY a/../../b .", "outside the build context"),
        ("COPY --from=later a b\nFROM later AS later\nCOPY --from=0 a b", "defined before"),
        ("COPY --chmod=999 a b", "invalid mode"),
        ("ADD git@example.com:a/b.git .", "git clone"),
        ("RUN <<EOF", "unterminated"),
        ("RUN --mount=type=ssh git clone $URL", "mount type"),
        ("RUN --mount=type=secret,id=a,required x", "--secret id=a"),
        ("RUN --security=insecure $X", "never privileged"),
        ("ENV A=1 2", "quotes"),
        ("HEALTHCHECK --interval=5 CMD x", "duration"),
        ("FROM python:$VERSION", "before the first FROM"),
    ] {
        let parsed = Dockerfile::parse(&format!("FROM base\n\n{instruction}"));
        let error =
            parsed.and_then(|file| file.plan(&Options::default(), &BTreeMap::new())).unwrap_err();
        assert!(error.line == 3 && error.message.contains(problem), "{instruction}: {error}");
    }
}

#[test]
fn dockerfiles_that_expand_without_bound_are_refused() {
    for (body, problem) in [
        (format!("ENV A=a\n{}", "ENV A=$A$A\n".repeat(64)), "MiB"),
        (format!("ENV A={}\n{}", "a".repeat(99_999), "RUN x\n".repeat(999)), "MiB"),
        ("EXPOSE 1-65535\n".repeat(999), "MiB"),
        (format!("ENV A={}", "${A:-".repeat(9_999)), "nested"),
        ("FROM base\n".repeat(999), "stages"),
    ] {
        let error = plan(&format!("FROM base\n{body}")).unwrap_err();
        assert!(error.message.contains(problem), "{error}");
    }
}

#[test]
fn the_last_matching_ignore_pattern_decides() {
    let patterns = Patterns::from_dockerignore("# a\n*.md\n/out/\n!out/keep\n**/te?p\nlog[0-9]\n");
    for path in ["a.md", "out", "out/x/y", "temp", "out/keep/temp", "log1"] {
        assert!(patterns.matches(path), "{path}");
    }
    for path in ["# a", "docs/a.md", "output", "out/keep/x", "attemp", "logs"] {
        assert!(!patterns.matches(path), "{path}");
    }
    assert!(patterns.has_exception_below("out") && !patterns.has_exception_below("out/x"));
}

#[test]
fn symbolic_modes_follow_chmod() {
    let applied =
        ["+x", "u=rwX,go=rX", "g=u-w+s", "u", "8"].map(|spec| apply_mode(spec, 0o600, false));
    assert_eq!(applied, [Some(0o711), Some(0o644), Some(0o2640), None, None]);
}

proptest! {
    #[test]
    fn no_instruction_causes_a_panic_or_an_error_without_a_line(
        body in r#"((RUN|COPY|ADD|ENV|ARG|FROM|EXPOSE|HEALTHCHECK|ONBUILD RUN|WORKDIR) (--(from|chmod|mount|timeout)=)?(\$\{PATH|<<|a=|[ aé1s}"'\\/*%#:,.\[\]\n-]){0,12}\n){1,2}"#,
    ) {
        if let Err(error) = plan(&format!("FROM base\n{body}")) {
            prop_assert!((2..=body.lines().count() + 1).contains(&(error.line as usize)), "{error}");
        }
    }

    #[test]
    fn a_pattern_selects_what_is_below_its_matches(pattern in r"[aé*?\[\]^\\-]{1,5}", name in "[aé]{1,3}") {
        let below = format!("{name}/below");
        prop_assert!(!matches(&pattern, &name) || selects(&pattern, &below));
    }
}
