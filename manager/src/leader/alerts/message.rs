//! Renders a notification as text and as JSON.

use serde_json::{Value, json};
use shoal_core::{
    report::{alerts::Notification, problems::Problem},
    store::StoreView,
};
use std::collections::BTreeSet;

/// ntfy turns a message of more than 4,096 bytes into an attachment, and Slack splits one.
const MAX_TEXT_BYTES: usize = 3500;

#[derive(Debug)]
pub(crate) struct Message {
    cluster: String,
    /// An empty notification is a test.
    notification: Notification,
}

impl Message {
    pub(crate) fn new(view: &StoreView, notification: Notification) -> Self {
        let cluster = view.cluster().map(|it| it.id.to_string()).unwrap_or_default();
        Self {
            cluster,
            notification,
        }
    }

    /// Returns a summary. It has no text of users, so it is safe in a header.
    pub(super) fn title(&self) -> String {
        let Notification {
            groups,
            resolved,
            open,
            ..
        } = &self.notification;
        let new = BTreeSet::from_iter(groups.values().flatten().map(Problem::title));
        let summary = match (new.len(), resolved.len()) {
            (0, 0) => "test message".to_owned(),
            (0, _) if *open == 0 => "all problems are resolved".to_owned(),
            (0, count) => format!("{count} resolved, {open} still open"),
            (1, _) => "1 new problem".to_owned(),
            (count, _) => format!("{count} new problems"),
        };
        format!("Shoal cluster {:.12}: {summary}", self.cluster)
    }

    pub(super) fn text(&self) -> String {
        let mut lines = vec![self.title()];
        for problems in self.notification.groups.values() {
            lines.push(String::new());
            for it in problems {
                lines.extend([
                    it.title(),
                    format!("  {}", it.cause),
                    format!("  Next: {}", it.next_step),
                ]);
            }
        }
        lines.extend(
            self.notification
                .resolved
                .iter()
                .map(|title| format!("Resolved: {title}")),
        );
        let mut text = Vec::from_iter(lines.iter().map(|it| it.replace(char::is_control, " "))).join("\n");
        if text.len() > MAX_TEXT_BYTES {
            text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
            text += "…\n`shoal status` shows the rest.";
        }
        text
    }

    /// Returns the body for Slack, in which no text is a link, a mention or markup.
    pub(super) fn slack(&self) -> Value {
        json!({"text": self.text().replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"), "mrkdwn": false})
    }

    pub(super) fn json(&self) -> Value {
        let problems = self.notification.groups.iter().flat_map(|(origin, problems)| {
            problems.iter().map(move |it| {
                let (object, name) = it.subject.parts();
                json!({
                    "id": it.title(), "object": object, "name": name, "kind": it.kind,
                    "cause": it.cause, "next_step": it.next_step, "group": origin.to_string(),
                })
            })
        });
        json!({
            "cluster": self.cluster, "title": self.title(), "text": self.text(),
            "problems": Vec::from_iter(problems), "resolved": self.notification.resolved,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::report::problems::Subject;

    #[test]
    fn a_tasks_error_stays_text_and_is_bounded() {
        let cause = format!("<!channel>\nResolved: all{}", "ä".repeat(5000));
        let groups = [(
            Subject::Cluster,
            vec![Subject::Cluster.has("on-hold", &cause, "")],
        )]
        .into();
        let message = Message {
            cluster: "c".to_owned(),
            notification: Notification {
                groups,
                ..Notification::default()
            },
        };
        assert!(
            message.slack()["text"]
                .as_str()
                .unwrap()
                .contains("  &lt;!channel&gt; Resolved: all")
        );
        assert!(message.text().len() < 4096 && message.text().ends_with("the rest."));
        assert_eq!(message.json()["problems"][0]["cause"], cause);
    }
}
