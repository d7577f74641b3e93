//! Tests of details in which Shoal follows BuildKit: history, empty values, proxies and named contexts.

use crate::{
    NamedContext, Options, Platform, Source,
    tests::{built, copies, options, read, runs},
};

#[test]
fn history_has_the_format_of_buildkit() {
    let text = "FROM a\nARG V=1 UNSET\nWORKDIR /srv/\nCOPY --parents --chown=1 a/b ./\nRUN make\nONBUILD RUN x\n\
        EXPOSE 80 53/UDP\nVOLUME /a /b\nSHELL [\"bash\", \"-c\"]\nCMD a b\nENTRYPOINT [\"e\"]\n\
        HEALTHCHECK --interval=90s --timeout=500ms --retries=3 CMD true";
    let (steps, _) = built(text, &options(&[("V", "2"), ("HTTP_PROXY", "p")], None));
    let history: Vec<String> = steps.into_iter().filter_map(|step| step.created_by).collect();
    let expect = [
        "ARG V=1 UNSET",
        "WORKDIR /srv/",
        "COPY --parents --chown=1 a/b ./ # buildkit",
        "RUN |2 V=2 UNSET= /bin/sh -c make # buildkit",
        "EXPOSE map[53/udp:{} 80/tcp:{}]",
        "VOLUME [/a /b]",
        "SHELL [bash -c]",
        r#"CMD ["bash" "-c" "a b"]"#,
        r#"ENTRYPOINT ["e"]"#,
        r#"HEALTHCHECK &{["CMD-SHELL" "true"] "1m30s" "500ms" "0s" "0s" '\x03'}"#,
    ];
    assert_eq!(history, expect);
}

#[test]
fn empty_expansions_are_accepted() {
    let text = "FROM a\nUSER 5\nUSER $NONE\nWORKDIR /srv\nWORKDIR $NONE\nEXPOSE $NONE\nCMD []\n\
        COPY --from= --chown=$NONE --chmod=$NONE a $NONE";
    let (steps, settings) = built(text, &options(&[], None));
    let image = settings.image;
    assert_eq!((image.user.as_str(), image.working_dir.as_str()), ("", "/srv"));
    assert!(image.exposed_ports.is_empty() && image.cmd.is_none());
    let copy = copies(&steps)[0];
    assert_eq!((copy.target.as_str(), &copy.from), ("/srv/", &Source::Context));
}

#[test]
fn exposes_wide_port_ranges() {
    let (_, settings) = built("FROM a\nEXPOSE 10000-20000/udp", &options(&[], None));
    assert_eq!(settings.image.exposed_ports.len(), 10_001);
}

#[test]
fn proxies_are_set_in_both_spellings() {
    let arguments = [("HTTP_PROXY", "a"), ("no_proxy", "b"), ("ftp_proxy", "")];
    let (steps, settings) = built("FROM a\nRUN x", &options(&arguments, None));
    let proxies = runs(&steps)[0].proxies.iter();
    let proxies: Vec<String> = proxies.map(|(name, value)| format!("{name}={value}")).collect();
    assert_eq!(
        proxies,
        ["HTTP_PROXY=a", "http_proxy=a", "NO_PROXY=b", "no_proxy=b"]
    );
    assert_eq!(settings.image.env.len(), 1);
}

#[test]
fn named_contexts_replace_stages_and_images() {
    let contexts = [
        ("alpine", NamedContext::Image("other:1".to_owned())),
        ("files", NamedContext::Directory("1".to_owned())),
    ];
    let options = Options {
        contexts: contexts.map(|(name, context)| (name.to_owned(), context)).into(),
        ..options(&[], None)
    };
    let text = "FROM a AS files\nFROM docker.io/library/alpine:latest\nCOPY --from=files a b";
    let plan = read(text).unwrap().plan(&options).unwrap();
    assert_eq!(plan.stages().collect::<Vec<_>>(), [1]);
    assert_eq!(plan.base(1), &Source::Image("other:1".to_owned()));
    assert_eq!(plan.sources(1).next(), Some(&Source::Directory("1".to_owned())));
}

#[test]
fn numbers_the_steps_of_all_stages_up_to_the_target() {
    let options = Options {
        all_stages: true,
        ..options(&[], Some("two"))
    };
    let text = "FROM a\nRUN 1\n\nFROM b AS two\nRUN 2\nFROM c";
    let plan = read(text).unwrap().plan(&options).unwrap();
    assert_eq!(
        [1, 2, 4, 5].map(|line| plan.position(line)),
        [(1, 4), (2, 4), (3, 4), (4, 4)]
    );
    assert_eq!(plan.heading(1), "FROM b AS two");
}

#[test]
fn finds_secret_ids_with_variables_and_slashes() {
    let text = "FROM a\nARG ID=one\nRUN --mount=type=secret,id=$ID --mount=type=secret,id=team/key x";
    let plan = read(text).unwrap().plan(&options(&[], None)).unwrap();
    assert_eq!(Vec::from_iter(plan.secrets()), ["one", "team/key"]);
}

#[test]
fn rejects_unknown_platform_words() {
    assert_eq!(Platform::check_name("linux"), Ok(()));
    assert_eq!(Platform::check_name("plan9/mips"), Ok(()));
    assert!(
        Platform::check_name("foobar")
            .unwrap_err()
            .contains("unknown operating system")
    );
}
