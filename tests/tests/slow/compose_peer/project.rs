//! A generated project, and the files that describe it.

use super::pick;
use serde_json::{Value, json};
use shoal_tests::Dice;

pub(super) const IMAGE: &str = "shoal-test/busybox:1";

const NAMES: [&str; 5] = ["db", "init", "api", "web", "mail"];

/// The program of every container. Its arguments are the service's name, and an exit code if it is to exit.
///
/// A server holds a pipe open from its record until its end, which shows from outside that it has started.
const PROGRAM: &str = r#"trap 'exit 0' TERM
count() { [ -d $1 ] && printf x >>$1/count && wc -c <$1/count; }
echo "$1 V=$V built=$(cat /built 2>&-) own=$(count /tmp) anonymous=$(count /anon) image=$(count /declared)" \
    "named=$(count /data) copied=$(cat /tmp/copied 2>&-)" >>/out/records
touch /tmp/ready
[ -z "$2" ] || exit $2
pipe=$(mktemp -u /out/pipes/$1.XXXXXX)
mkfifo $pipe
exec 9<>$pipe
sleep 9999 9>&- &
wait
"#;

#[derive(Clone, Debug)]
pub(super) struct Project {
    /// Each service depends only on earlier ones.
    pub(super) services: Vec<Service>,
    /// The number of services that it has ever had.
    added: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Service {
    pub(super) name: &'static str,
    /// The exit code of a one-off service.
    pub(super) exit: Option<u8>,
    pub(super) variable: usize,
    /// The content of a file in its image, if it is built. That image also declares a volume.
    pub(super) built: Option<usize>,
    pub(super) has_anonymous_volume: bool,
    /// Without a named volume, a service can have several replicas.
    pub(super) has_named_volume: bool,
    pub(super) replicas: usize,
    has_health_check: bool,
    restart: Option<&'static str>,
    is_in_profile: bool,
    dependencies: Vec<(&'static str, &'static str, bool)>,
}

impl Project {
    pub(super) fn generate(dice: &mut Dice) -> Self {
        let mut project = Self {
            services: Vec::new(),
            added: 0,
        };
        for _ in 0..2 + dice.roll(2) {
            project.add_service(dice);
        }
        project
    }

    pub(super) fn add_service(&mut self, dice: &mut Dice) {
        let Some(name) = NAMES.get(self.added) else { return };
        let is_one_off = *name == "init" && dice.roll(3) > 0;
        let mut dependencies = Vec::new();
        for other in self.services.iter().filter(|other| !other.is_in_profile) {
            let condition = match other.exit {
                Some(_) => "service_completed_successfully",
                None if other.has_health_check => "service_healthy",
                None => "service_started",
            };
            if dice.roll(3) > 0 {
                dependencies.push((other.name, condition, dice.roll(5) == 0));
            }
        }
        self.services.push(Service {
            name,
            exit: is_one_off.then_some(0),
            variable: 1,
            built: (dice.roll(4) == 0).then_some(1),
            has_anonymous_volume: dice.roll(2) == 0,
            has_named_volume: is_one_off || dice.roll(2) == 0,
            replicas: 1,
            has_health_check: !is_one_off && dice.roll(3) == 0,
            restart: {
                let policy = pick(dice, &[None, None, Some("always"), Some("unless-stopped")]);
                if is_one_off { None } else { policy }
            },
            is_in_profile: self.added > 1 && dice.roll(6) == 0,
            dependencies,
        });
        self.added += 1;
    }

    pub(super) fn has_failing_service(&self) -> bool {
        self.services.iter().any(|service| service.exit > Some(0))
    }

    /// Returns the shell commands that write the project into the current folder.
    pub(super) fn script(&self) -> String {
        let services = serde_json::Map::from_iter(
            self.services
                .iter()
                .map(|service| (service.name.to_owned(), service.definition())),
        );
        let volumes = serde_json::Map::from_iter(NAMES.map(|name| (name.to_owned(), json!({}))));
        let mut files = vec![
            (
                "compose.yaml".to_owned(),
                json!({"services": services, "volumes": volumes}).to_string(),
            ),
            ("out/program".to_owned(), PROGRAM.to_owned()),
        ];
        for service in &self.services {
            if let Some(version) = service.built {
                files.push((
                    format!("{}/Dockerfile", service.name),
                    format!("FROM {IMAGE}\nCOPY built /\nVOLUME /declared"),
                ));
                files.push((
                    format!("{}/built", service.name),
                    format!("{}{version}", service.name),
                ));
            }
        }
        let write = |(path, text): (String, String)| format!("cat >{path} <<'END'\n{text}\nEND\n");
        format!(
            "mkdir -p out/pipes {}; touch out/records\n{}",
            NAMES.join(" "),
            String::from_iter(files.into_iter().map(write))
        )
    }

    /// Returns one line for each service.
    pub(super) fn summary(&self) -> String {
        let line = |service: &Service| {
            format!(
                "  {} (build {:?}): {}\n",
                service.name,
                service.built,
                service.definition()
            )
        };
        self.services.iter().map(line).collect()
    }
}

impl Service {
    fn definition(&self) -> Value {
        let mut volumes = vec!["./out:/out".to_owned()];
        volumes.extend(self.has_anonymous_volume.then(|| "/anon".to_owned()));
        volumes.extend(self.has_named_volume.then(|| format!("{}:/data", self.name)));
        let exit = self.exit.map(|code| code.to_string()).unwrap_or_default();
        let mut service = json!({
            "command": format!("sh /out/program {} {exit}", self.name),
            "environment": {"V": self.variable.to_string()},
            "volumes": volumes,
        });
        match self.built {
            Some(_) => service["build"] = json!(self.name),
            None => service["image"] = json!(IMAGE),
        }
        if self.replicas != 1 {
            service["scale"] = json!(self.replicas);
        }
        if self.has_health_check {
            service["healthcheck"] = json!({"test": "test -e /tmp/ready", "interval": "1h", "start_period": "1m", "start_interval": "200ms"});
        }
        if let Some(restart) = self.restart {
            service["restart"] = json!(restart);
        }
        if self.is_in_profile {
            service["profiles"] = json!(["extra"]);
        }
        for (name, condition, restart) in &self.dependencies {
            service["depends_on"][name] = json!({"condition": condition, "restart": restart});
        }
        service
    }
}
