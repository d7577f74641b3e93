//! Renders a notification as text and as JSON.

use serde_json::{Value, json};
use shoal_core::{
    report::{alerts::Notification, problems::Problem},
    store::StoreView,
};
use std::collections::BTreeSet;

/// ntfy turns a message of more than 4,096 bytes into an attachment, and Slack splits one.
const MAX_TEXT_BYTES: usize = 3500;

/// Discord refuses more than 2,000 characters, also at its address for Slack's format.
const MAX_CHAT_BYTES: usize = 1900;

#[derive(Debug)]
pub(crate) struct Message {
    cluster: String,
    /// The cluster as its users know it.
    name: String,
    /// An empty notification is a test.
    notification: Notification,
}

impl Message {
    pub(crate) fn new(view: &StoreView, notification: Notification) -> Self {
        let cluster = view.cluster().map(|it| it.id.to_string()).unwrap_or_default();
        let named = view
            .cluster()
            .map(|it| it.spec.name.clone())
            .filter(|name| name != "default");
        let host = view.managers().map(|node| node.name()).min().unwrap_or(&cluster);
        Self {
            name: named
                .unwrap_or_else(|| format!("of {host:.64}"))
                .replace(char::is_control, " "),
            cluster,
            notification,
        }
    }

    /// Returns a summary. It has no control characters, so it is safe in a header.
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
        format!("Shoal cluster {}: {summary}", self.name)
    }

    pub(super) fn text(&self) -> String {
        shorten(self.whole_text(), MAX_TEXT_BYTES)
    }

    fn whole_text(&self) -> String {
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
        Vec::from_iter(lines.iter().map(|it| it.replace(char::is_control, " "))).join("\n")
    }

    /// Returns the body for Slack, in which no text is a link, a mention or markup. Discord would notify `@everyone`.
    pub(super) fn slack(&self) -> Value {
        let text = self
            .whole_text()
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;");
        let text = text
            .replace("@everyone", "@\u{200b}everyone")
            .replace("@here", "@\u{200b}here");
        json!({"text": shorten(text, MAX_CHAT_BYTES), "mrkdwn": false})
    }

    /// Returns the body for Discord: a block of code, which has no markup, and no mentions.
    pub(super) fn discord(&self) -> Value {
        let text = shorten(self.whole_text(), MAX_CHAT_BYTES).replace('`', "'");
        json!({"content": format!("```\n{text}\n```"), "allowed_mentions": {"parse": []}})
    }

    /// Returns an Adaptive Card for a workflow of Teams. Unlike a `TextBlock`, a `TextRun` has no markup.
    pub(super) fn teams(&self) -> Value {
        let text = self.text();
        let lines = text.lines().filter(|line| !line.is_empty()).map(|line| {
            let weight = if line.starts_with(' ') { "Default" } else { "Bolder" };
            json!({"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": line.trim(), "weight": weight}]})
        });
        let card = json!({"type": "AdaptiveCard", "version": "1.2", "body": Vec::from_iter(lines)});
        json!({"type": "message", "attachments": [{"contentType": "application/vnd.microsoft.card.adaptive", "content": card}]})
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
            "cluster": self.cluster, "cluster_name": self.name, "title": self.title(), "text": self.text(),
            "problems": Vec::from_iter(problems), "resolved": self.notification.resolved,
        })
    }
}

fn shorten(mut text: String, max_bytes: usize) -> String {
    if text.len() > max_bytes {
        text.truncate(text.floor_char_boundary(max_bytes));
        text += "…\n`shoal status` shows the rest.";
    }
    text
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
            name: "prod".to_owned(),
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
        for text in [&message.slack()["text"], &message.discord()["content"]] {
            let text = text.as_str().unwrap();
            assert!(text.chars().count() <= 2000 && text.contains("Shoal cluster prod: 1 new problem"));
        }
        let card = &message.teams()["attachments"][0]["content"];
        assert_eq!(card["body"][1]["inlines"][0]["text"], "cluster: on-hold");
        assert_eq!(message.json()["problems"][0]["cause"], cause);
    }
}
