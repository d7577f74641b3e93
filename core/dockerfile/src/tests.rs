//! Tests of whole Dockerfiles: the resulting steps, errors, and robustness against arbitrary input.

use crate::{
    Action, Copy, Dockerfile, Error, FileContent, FileEntry, IgnorePatterns, ImageSettings, Key, Options,
    Plan, Platform, Run, Source, StageSettings, Step, parse,
};
use proptest::prelude::*;

pub(crate) fn options(arguments: &[(&str, &str)], target: Option<&str>) -> Options {
    Options {
        build_arguments: arguments
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect(),
        target: target.map(str::to_owned),
        platform: Platform {
            os: "linux".into(),
            arch: "arm64".into(),
            variant: String::new(),
        },
        ..Options::default()
    }
}

pub(crate) fn read(text: &str) -> Result<Dockerfile, Error> {
    parse("Dockerfile", text.as_bytes())
}

/// Evaluates all stages, using `image` as the settings of every base image.
fn build(plan: &Plan, image: &ImageSettings) -> Result<(Vec<Step>, StageSettings), Error> {
    let mut steps = Vec::new();
    let mut done = std::collections::BTreeMap::new();
    let mut last = StageSettings::default();
    for stage in plan.stages() {
        let base = match plan.base(stage) {
            Source::Stage(base) => done.get(base).cloned().unwrap(),
            Source::Image(_) => StageSettings::from_image(image.clone()),
            _ => StageSettings::scratch(),
        };
        let mut evaluation = plan.evaluate(stage, base)?;
        for step in &mut evaluation {
            steps.push(step?);
        }
        last = evaluation.finish();
        done.insert(stage, last.clone());
    }
    Ok((steps, last))
}

pub(crate) fn built(text: &str, options: &Options) -> (Vec<Step>, StageSettings) {
    build(
        &read(text).unwrap().plan(options).unwrap(),
        &ImageSettings::default(),
    )
    .unwrap()
}

pub(crate) fn runs(steps: &[Step]) -> Vec<&Run> {
    steps
        .iter()
        .filter_map(|step| match &step.action {
            Action::Run(run) => Some(run),
            _ => None,
        })
        .collect()
}

pub(crate) fn copies(steps: &[Step]) -> Vec<&Copy> {
    steps
        .iter()
        .filter_map(|step| match &step.action {
            Action::Copy(copy) => Some(copy),
            _ => None,
        })
        .collect()
}

const TWO_STAGES: &str = r#"# syntax=docker/dockerfile:1
ARG VERSION=1.22
ARG BASE=golang:${VERSION%.*}
FROM --platform=$BUILDPLATFORM ${BASE} AS Build
ARG TARGETARCH VERSION FLAGS="-a  -b"
WORKDIR /src
COPY --chown=$USER:5 --chmod=0755 go.* ./
RUN --mount=type=cache,target=/root/.cache \
    # a comment
    go build $FLAGS \
      -o /out
FROM golang AS unused
COPY --from=nothing / /
FROM scratch
ENV A=1 B="$A x"
ENV A 2 $A
COPY --from=build /out/app /usr/bin/
WORKDIR data
USER 10:10
EXPOSE 80 53/udp
VOLUME ["/data"]
LABEL a.b="c d" e=f
ENTRYPOINT ["app"]
CMD serve -x
STOPSIGNAL SIGQUIT
HEALTHCHECK --interval=1m30s --retries=2 CMD app check
"#;

#[test]
fn evaluates_two_stage_build() {
    let plan = read(TWO_STAGES)
        .unwrap()
        .plan(&options(
            &[("VERSION", "2.1"), ("USER", "me"), ("nope", "")],
            None,
        ))
        .unwrap();
    assert_eq!(plan.stages().collect::<Vec<_>>(), [0, 2]);
    assert_eq!(plan.base(0), &Source::Image("golang:2".to_owned()));
    assert_eq!(plan.unused_arguments().collect::<Vec<_>>(), ["USER", "nope"]);
    let (steps, settings) = build(&plan, &ImageSettings::default()).unwrap();
    let run = runs(&steps)[0];
    assert_eq!(run.arguments, ["/bin/sh", "-c", "go build $FLAGS       -o /out"]);
    assert_eq!(run.directory, "/src");
    let environment: Vec<_> = run
        .environment
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    assert_eq!(environment[0], "FLAGS=-a  -b");
    assert!(environment[1].starts_with("PATH=/usr/local/sbin:"));
    assert_eq!(environment[2..], ["TARGETARCH=arm64", "VERSION=2.1"]);
    let copies = copies(&steps);
    assert_eq!(
        (copies[0].sources[0].as_str(), copies[0].target.as_str()),
        ("go.*", "/src/")
    );
    assert_eq!(copies[0].chown, ":5");
    assert_eq!(copies[1].from, Source::Stage(0));
    let image = settings.image;
    assert_eq!(
        image.env[1..],
        [("A".into(), "2 1".into()), ("B".into(), " x".into())]
    );
    assert_eq!(
        (image.working_dir.as_str(), image.user.as_str()),
        ("/data", "10:10")
    );
    assert_eq!(
        image.exposed_ports.into_iter().collect::<Vec<_>>(),
        ["53/udp", "80/tcp"]
    );
    assert_eq!(image.entrypoint.unwrap(), ["app"]);
    assert_eq!(image.cmd.unwrap(), ["/bin/sh", "-c", "serve -x"]);
    assert_eq!(image.labels["a.b"], "c d");
    assert_eq!(image.health_check.unwrap().test, ["CMD-SHELL", "app check"]);
}

#[test]
fn derived_stage_inherits_settings() {
    let text = "FROM a AS one\nARG X=1\nENV Y=2\nSHELL [\"bash\", \"-c\"]\nCMD x\nONBUILD RUN echo $X\nFROM one\nRUN $X\nENTRYPOINT [\"e\"]";
    let (steps, settings) = built(text, &options(&[], None));
    let runs = runs(&steps);
    assert_eq!(runs[0].arguments, ["bash", "-c", "echo $X"]);
    assert_eq!(
        runs[1]
            .environment
            .iter()
            .filter(|(name, _)| name.len() == 1)
            .count(),
        2
    );
    assert_eq!(
        settings.image.cmd, None,
        "ENTRYPOINT should clear the inherited CMD"
    );
    assert!(settings.image.on_build.is_empty());
}

#[test]
fn heredocs() {
    let text = "FROM a\nENV V=1\nRUN <<EOF\necho $V\nEOF\nRUN <<-'EOF'\n\t#!/bin/env python\n\tprint(1)\nEOF\n\
                RUN cat <<A <<B > x\n1\nA\n2\nB\nCOPY <<one.txt <<'two' /d/\n$V \\$V \"q\"\none.txt\n$V\ntwo\n";
    let (steps, _) = built(text, &options(&[], None));
    let runs = runs(&steps);
    assert_eq!(runs[0].arguments, ["/bin/sh", "-c", "echo $V\n"]);
    assert_eq!(runs[1].arguments, ["/bin/sh", "-c", "/dev/pipes/EOF"]);
    assert_eq!(
        runs[1].script.as_ref().unwrap().content,
        "#!/bin/env python\nprint(1)\n"
    );
    assert_eq!(runs[2].arguments[2], "cat <<A <<B > x\n1\nA\n2\nB");
    let files: Vec<_> = copies(&steps)[0]
        .files
        .iter()
        .map(|file| (file.name.as_str(), file.content.as_str()))
        .collect();
    assert_eq!(files, [("one.txt", "1 $V \"q\"\n"), ("two", "$V\n")]);
}

#[test]
fn accepts_crlf_bom_and_utf16() {
    let text = "FROM a\r\nRUN x \\\r\n  y\r\nCMD z";
    let utf16: Vec<u8> = [0xfeff]
        .into_iter()
        .chain(text.encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect();
    for bytes in [text.as_bytes(), &utf16, format!("\u{feff}{text}").as_bytes()] {
        let plan = parse("Dockerfile", bytes)
            .unwrap()
            .plan(&options(&[], None))
            .unwrap();
        let (steps, _) = build(&plan, &ImageSettings::default()).unwrap();
        assert_eq!(runs(&steps)[0].arguments[2], "x   y");
    }
}

/// Returns the error from parsing, planning or evaluating `text`.
fn error_message(text: &str) -> String {
    let done = read(text)
        .and_then(|file| file.plan(&options(&[], None)))
        .and_then(|plan| build(&plan, &ImageSettings::default()));
    done.expect_err(text).to_string()
}

#[test]
fn errors_name_their_line() {
    for (text, expect) in [
        ("", "Dockerfile: the Dockerfile cannot be empty"),
        ("\n# a\n", "Dockerfile: file with no instructions"),
        ("ARG a", "Dockerfile: this file has no FROM"),
        ("RUN x\nFROM a", "Dockerfile:1: RUN comes before the first FROM"),
        (
            "FROM a\n\nCOPPY a b",
            "Dockerfile:3: \"COPPY\" is not an instruction; did you mean COPY?",
        ),
        (
            "FROM a\n  apt-get install\n",
            "Dockerfile:2: \"APT-GET\" is not an instruction; each line must begin with an instruction",
        ),
        ("FROM a b", "expected FROM image"),
        ("FROM a AS 1b", "a stage cannot be called"),
        ("FROM a AS", "expected FROM image"),
        ("FROM $A", "$A is empty"),
        ("FROM a\nCOPY x", "needs a source and a target"),
        ("FROM a\nCOPY --form=b x y", "did you mean --from?"),
        ("FROM a\nCOPY --from x y", "--from of COPY has no value"),
        ("FROM a\nCOPY --from=b --from=c x y", "twice"),
        ("FROM a\nCOPY --from=$b x y", "takes no variables"),
        ("FROM a\nCOPY --from=0 x y", "no stage 0 before"),
        ("FROM a AS b\nCOPY --from=b x y", "stage b begins at line 1"),
        (
            "FROM a AS b\nCOPY --from=c x y\nFROM a AS c\nCOPY --from=b x y",
            "Dockerfile:2: stage c begins at line 3",
        ),
        ("FROM a\nCOPY http://x/y z", "write ADD"),
        ("FROM a\nCOPY --chmod=u+q y z", "--chmod is for example"),
        ("FROM a\nCOPY --parents=often y z", "true or false"),
        ("FROM a\nCOPY --exclude y z", "--exclude of COPY has no value"),
        ("FROM a\nCOPY --exclude=[ y z", "a bracket"),
        ("FROM a\nADD git@x:y.git#main z", "over SSH is not supported"),
        ("FROM a\nADD https://x/y.git#--all z", "expected a branch"),
        ("FROM a\nADD https://x/y.git?brunch=a z", "no parameter"),
        ("FROM a\nADD https://x/y.git?tag=a#b z", "two references"),
        ("FROM a\nADD --checksum=abc git://x/y z", "7 to 40"),
        ("FROM a\nRUN --security=insecure x", "not supported"),
        ("FROM a\nRUN --mount=type=cahe,target=/x y", "did you mean cache?"),
        ("FROM a\nRUN", "no command"),
        ("FROM a\nRUN [\"a\", 1]", "strings only"),
        ("FROM a\nENV a", "write ENV a=value"),
        ("FROM a\nENV a=b c", "quote a value"),
        ("FROM a\nENV =b", "without a name"),
        ("FROM a\nLABEL a=\"b", "double quote"),
        ("FROM a\nUSER", "no arguments"),
        ("FROM a\nSHELL bash", "JSON list"),
        ("FROM a\nEXPOSE 99999", "not a port"),
        ("FROM a\nONBUILD FROM b", "not possible"),
        ("FROM a\nONBUILD CPOY b c", "did you mean COPY?"),
        ("FROM a\nHEALTHCHECK true", "NONE, or by CMD"),
        ("FROM a\nHEALTHCHECK --interval=5 CMD x", "30s"),
        ("FROM --platform=linux/amd64 a", "which is linux/arm64"),
        ("FROM --platform=windows a", "cannot be built"),
        ("FROM a\nSTOPSIGNAL SIG TERM", "SIGQUIT"),
    ] {
        let found = error_message(text);
        assert!(
            found.contains(expect) && found.starts_with("Dockerfile:"),
            "{text:?}: {found}"
        );
    }
}

#[test]
fn selects_target_stage() {
    let text = "FROM a AS One\nRUN 1\nFROM b AS two\nRUN 2\nFROM c\nRUN 3";
    for (target, expect) in [
        (None, "3"),
        (Some("one"), "1"),
        (Some("TWO"), "2"),
        (Some("0"), "1"),
    ] {
        let (steps, _) = built(text, &options(&[], target));
        assert_eq!(
            runs(&steps)
                .iter()
                .map(|run| run.arguments[2].as_str())
                .collect::<Vec<_>>(),
            [expect]
        );
    }
    let error = read(text).unwrap().plan(&options(&[], Some("tow"))).unwrap_err();
    assert_eq!(
        error.to_string(),
        "Dockerfile: target stage \"tow\" could not be found; did you mean two?"
    );
}

#[test]
fn keys_depend_only_on_step_inputs() {
    let key = |text: &str, arguments: &[(&str, &str)]| {
        let (steps, _) = built(text, &options(arguments, None));
        steps
            .iter()
            .fold(Key::image("sha256:1"), |parent, step| match &step.action {
                Action::Configure => parent,
                Action::MakeDirectory(step) => parent.make_directory(step),
                Action::Copy(step) => parent.copy(step, &Key::scratch()),
                Action::Run(step) => parent.run(step, &[]),
            })
    };
    let same = key("FROM a\nRUN x", &[]);
    for text in [
        "FROM a\n# y\nRUN x\nCMD z",
        "FROM a\nEXPOSE 80\nLABEL a=b\nRUN   x",
    ] {
        assert_eq!(key(text, &[("http_proxy", "p")]), same, "{text}");
    }
    for text in [
        "FROM a\nRUN y",
        "FROM a\nENV a=b\nRUN x",
        "FROM a\nARG a=b\nRUN x",
        "FROM a\nUSER 1\nRUN x",
        "FROM a\nRUN --network=none x",
        "FROM a\nRUN --mount=type=cache,target=/c x",
        "FROM a\nRUN [\"/bin/sh\", \"-c x\"]",
        "FROM a\nWORKDIR /x\nRUN x",
        "FROM a\nRUN x\nRUN x",
    ] {
        assert_ne!(key(text, &[]), same, "{text}");
    }
    let argument = "FROM a\nARG v\nRUN x";
    assert_ne!(key(argument, &[("v", "1")]), key(argument, &[("v", "2")]));
    let entry = |path: &str, mode, content| FileEntry {
        path: path.into(),
        mode,
        owner: (0, 0),
        content,
        attributes: Vec::new(),
    };
    let file = entry("a", 0o644, FileContent::File([1; 32]));
    let alone = Key::files(std::slice::from_ref(&file));
    for other in [
        entry("b", 0o644, FileContent::File([1; 32])),
        entry("a", 0o755, FileContent::File([1; 32])),
        entry("a", 0o644, FileContent::File([2; 32])),
        entry("a", 0o644, FileContent::Link(vec![1; 32])),
        entry("a", 0o644, FileContent::HardLink(vec![1; 32])),
        entry("a", 0o644, FileContent::Fifo),
        FileEntry {
            attributes: vec![(b"user.a".to_vec(), b"b".to_vec())],
            ..file.clone()
        },
    ] {
        assert_ne!(Key::files(std::slice::from_ref(&other)), alone);
    }
    let directory = entry("b", 0o755, FileContent::Directory);
    let both = Key::context(vec![file.clone(), directory.clone()]);
    assert_eq!(both, Key::context(vec![directory, file]));
}

/// Fragments that the property test combines into Dockerfiles.
const FRAGMENTS: [&str; 48] = [
    "FROM a\n",
    "FROM a AS b\n",
    "FROM ",
    "AS ",
    "RUN ",
    "COPY ",
    "ADD ",
    "ENV ",
    "ARG ",
    "ONBUILD ",
    "HEALTHCHECK ",
    "CMD ",
    "LABEL ",
    "EXPOSE ",
    "VOLUME ",
    "WORKDIR ",
    "SHELL ",
    "USER ",
    "--mount=",
    "--from=",
    "--chmod=",
    "type=cache,",
    "target=/a",
    "\\\n",
    "\n",
    "\r\n",
    "# escape=`\n",
    "#",
    "<<EOF",
    "<<-'E'",
    "EOF\n",
    "\"",
    "'",
    "\\",
    "`",
    "$",
    "${",
    "}",
    "${a:-",
    "${a//?/",
    "##*",
    "=",
    "a",
    "1",
    "[\"a\"]",
    "[",
    "ä",
    " ",
];

proptest! {
    #[test]
    fn any_text_ends_in_a_build_or_an_error(pieces in prop::collection::vec(prop::sample::select(&FRAGMENTS[..]), 0..60)) {
        let text = pieces.concat();
        if let Ok(plan) = read(&text).and_then(|file| file.plan(&options(&[("a", "b")], None))) {
            let _ends = build(&plan, &ImageSettings::default()).is_ok();
        }
        let _ends = IgnorePatterns::parse("x", text.as_bytes()).is_ok_and(|ignore| ignore.ignores("a/b"));
    }

    #[test]
    fn any_bytes_end_in_a_file_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ends = parse("Dockerfile", &bytes).is_ok();
        let _ends = IgnorePatterns::parse("x", &bytes).is_ok_and(|ignore| ignore.ignores("a/b"));
    }
}

/// No prefix of a Dockerfile that uses many features causes a panic.
#[test]
fn truncated_files_do_not_panic() {
    let text = "# escape=\\\nARG a=${b:-\"c\"}\nFROM a AS b\nRUN --mount=type=bind,from=x,target=/y <<-E cat\n\tä\nE\nCOPY <<E [a] /x\nE\n\
                ENV a=\"b c\" d='e'\nHEALTHCHECK --interval=5s CMD [\"x\"]\nONBUILD COPY --from=b a b\nFROM b\nLABEL a=${a##*/}\n";
    for end in 0..=text.len() {
        if let Ok(plan) =
            parse("Dockerfile", &text.as_bytes()[..end]).and_then(|file| file.plan(&options(&[], None)))
        {
            let _ends = build(&plan, &ImageSettings::default()).is_ok();
        }
    }
    built(text, &options(&[], None));
}
