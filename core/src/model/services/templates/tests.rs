//! Tests of which template actions (`{{…}}`) are expanded, kept as text, or rejected.

mod language;

use super::*;
use crate::model::{Mount, VolumeDriver};

fn context() -> TemplateContext {
    TemplateContext {
        service_id: "s1".to_owned(),
        service_name: "web".to_owned(),
        labels: [
            ("a.b".to_owned(), "c".to_owned()),
            ("d".to_owned(), "e".to_owned()),
        ]
        .into(),
        node_id: "n1".to_owned(),
        hostname: "one".to_owned(),
        os: "linux".to_owned(),
        arch: "amd64".to_owned(),
        task_id: "t1".to_owned(),
        task_name: "web.3.t1".to_owned(),
        slot: "3".to_owned(),
        service: None,
        work: None,
    }
}

#[test]
fn expands_swarm_fields_and_keeps_foreign_actions() {
    for (text, expect) in [
        ("{{.Service.ID}} {{ .Service.Name }}", "s1 web"),
        ("{{.Service.Labels}}", "map[a.b:c d:e]"),
        (
            "{{index .Service.Labels \"a.b\"}}{{index .Service.Labels `x`}}",
            "c",
        ),
        ("{{.Node.ID}}-{{.Node.Hostname}}", "n1-one"),
        (
            "{{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}",
            "linux/amd64",
        ),
        ("{{.Task.ID}} {{.Task.Name}} {{.Task.Slot}}", "t1 web.3.t1 3"),
        ("a  {{- .Task.Slot -}}  b", "a3b"),
        ("{{\"{{\"}} .Name }} {{`}}`}}", "{{ .Name }} }}"),
        // Templates of other programs (Helm, Prometheus, Traefik) are kept as text.
        ("{{ .Values.x }} {{.Task.Slot}}", "{{ .Values.x }} 3"),
        ("{{ $labels.instance }}", "{{ $labels.instance }}"),
        (
            "Host(`{{ normalize .Name }}.{{.Node.Hostname}}`)",
            "Host(`{{ normalize .Name }}.one`)",
        ),
        ("{{ {{.Task.Slot}}", "{{ 3"),
        ("{{", "{{"),
        ("{{ \"a", "{{ \"a"),
        ("é {{ü}} {{.Task.Slot}} ß", "é {{ü}} 3 ß"),
    ] {
        assert_eq!(
            context().expand(text, ParseMode::Lenient).as_deref(),
            Ok(expect),
            "{text}"
        );
    }
}

#[test]
fn errors_name_the_spec_field() {
    let spec = ContainerSpec {
        env: [("A".to_owned(), "x{{.Node.Name}}".to_owned())].into(),
        hostname: Some("{{.Values}}".to_owned()),
        mounts: vec![Mount {
            source: MountSource::Volume {
                name: Some("data-{{.Task.Slot}}".to_owned()),
                no_copy: false,
                subpath: None,
                driver: VolumeDriver::default(),
                labels: Labels::new(),
            },
            target: "/data/{{.Task".to_owned(),
            read_only: false,
        }],
        ..ContainerSpec::default()
    };
    let mut errors = Vec::new();
    let sample = expand_sample(&mut errors, &spec, Labels::new());
    let found: Vec<String> = errors
        .iter()
        .map(|error| format!("{}: {:.50}", error.field, error.message))
        .collect();
    assert_eq!(
        found,
        [
            "task.container.env.A: {{.Node.Name}}: unknown template field; expected o",
            "task.container.hostname: {{.Values}}: unknown template field; expected one ",
            "task.container.mounts[0].target: {{.Task: unclosed action: expected }}",
        ]
    );
    assert!(errors[0].message.contains(".Node.Hostname, "), "{:?}", errors[0]);
    let MountSource::Volume { name, .. } = &sample.mounts[0].source else {
        panic!("{sample:?}");
    };
    assert_eq!(name.as_deref(), Some("data-1"));
}

#[test]
fn payload_templates_read_payloads_and_environment() {
    let used = |kind, target: &str| PayloadUse {
        kind,
        source: "x".to_owned(),
        target: target.to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o444,
    };
    let spec = ContainerSpec {
        env: [("SLOT".to_owned(), "s{{.Task.Slot}}".to_owned())].into(),
        payloads: vec![
            used(PayloadKind::Secret, "/run/secrets/key"),
            used(PayloadKind::Config, "/app.conf"),
        ],
        ..ContainerSpec::default()
    };
    let content = |text: &[u8]| PayloadContent::from(text.to_vec());
    let secret = content(b"hunter\xff");
    let config = content(b"{{env \"SLOT\"}}");
    let payloads = PayloadContext::new(&spec, &[&secret, &config], context());
    let check =
        |template: &[u8], expect: Result<&[u8], &str>| match (payloads.expand(&content(template)), expect) {
            (Ok(found), Ok(expect)) => assert_eq!(found.bytes(), expect),
            (Err(found), Err(expect)) => assert!(found.contains(expect), "{found}"),
            (found, expect) => panic!("{found:?}, expected {expect:?}"),
        };
    check(b"{{secret \"key\"}}!", Ok(b"hunter\xff!"));
    check(b"{{secret \"/run/secrets/key\"}}", Ok(b"hunter\xff"));
    // Templates inside an included secret or config are not expanded.
    check(b"{{config \"app.conf\"}}", Ok(b"{{env \"SLOT\"}}"));
    check(
        b"{{env \"SLOT\"}}{{env \"HOME\"}} {{.Node.Hostname}}",
        Ok(b"s3 one"),
    );
    check(
        b"{{secret \"app.conf\"}}",
        Err("no secret with this target; it has /run/secrets/key"),
    );
    check(
        b"{{if eq (env \"SLOT\") \"s3\"}}{{secret \"key\" | printf \"%.6s\"}}{{else}}{{secret \"none\"}}{{end}}",
        Ok(b"hunter"),
    );
    check(
        b"a\n{{secret \"none\"}}",
        Err("line 2: {{secret \"none\"}}: the service has no"),
    );
    check(b"{{if .Task.Slot}}", Err("the block has no {{end}}"));
    check(b"\xff", Err("UTF-8"));
    assert!(check_template(&config).is_ok() && check_template(&content(b"{{.X}}")).is_err());
    let large = content(&vec![b'a'; 400 << 10]);
    let payloads = PayloadContext::new(&spec, &[&large, &config], TemplateContext::sample(Labels::new()));
    let doubled = b"{{secret \"key\"}}".repeat(3);
    assert!(
        payloads
            .expand(&content(&doubled))
            .unwrap_err()
            .contains("1000 KiB")
    );
}

#[test]
fn templates_of_a_spec_share_one_work_limit() {
    let errors_for = |mounts: usize| {
        let mount = Mount {
            source: MountSource::volume(None, false),
            target: "/{{range 2000}}{{\"\"}}{{end}}".to_owned(),
            read_only: false,
        };
        let spec = ContainerSpec {
            mounts: vec![mount; mounts],
            ..ContainerSpec::default()
        };
        let mut errors = Vec::new();
        expand_sample(&mut errors, &spec, Labels::new());
        errors
    };
    assert_eq!(errors_for(1), []);
    assert!(!errors_for(100).is_empty());
}

#[test]
fn volume_keeps_name_from_before_stack_labels() {
    use crate::model::{IdGen, Meta, ServiceEndpoint, VolumeNode};
    let mut ids = IdGen::from_number(1);
    let mut name_with = |known: &str| {
        let found = VolumeNode {
            node: NodeId::mint(&mut ids),
            volumes: [known.to_owned()].into(),
        };
        let service = Service {
            pending: None,
            release: Default::default(),
            id: ServiceId::mint(&mut ids),
            meta: Meta::default(),
            spec: ServiceSpec::default(),
            revision: 1,
            stack: None,
            endpoint: ServiceEndpoint::default(),
            update: None,
            payloads: Vec::new(),
            awaits_dependencies: false,
            previous_revision: None,
            volume_nodes: [(1, found)].into(),
            removal: None,
            previous_spec: None,
            automation: Default::default(),
        };
        let context = TemplateContext {
            labels: labels(&service.spec, Some("shop")),
            service: Some(Arc::new(service)),
            ..context()
        };
        context
            .expand_volume_name("data_{{index .Service.Labels \"com.docker.stack.namespace\"}}")
            .unwrap()
    };
    assert_eq!(name_with("data_"), "data_");
    assert_eq!(name_with("other"), "data_shop");
}
