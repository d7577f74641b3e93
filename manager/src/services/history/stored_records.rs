//! Completes the audit records that were stored before a record had its changes in fields.

use shoal_api::v1::AuditRecord;

/// Fills the record's fields from its details, as far as these services need them.
pub(super) fn complete<'a>(record: &mut AuditRecord, services: impl Iterator<Item = &'a String>) {
    if record.is_plan || !record.services.is_empty() {
        return;
    }
    record.is_plan = record.details == "plan only";
    if let Some(counts) = record.details.strip_prefix("replicas: ") {
        let pairs = record.object.split(' ').zip(counts.split(", "));
        record
            .services
            .extend(pairs.map(|(name, count)| (name.to_owned(), count.to_owned())));
    } else {
        let parts =
            services.filter_map(|name| Some((name.clone(), part_about(&record.details, name)?.to_owned())));
        record.services.extend(parts);
    }
}

/// Returns what is in the parentheses after a service's name in the description of a deploy.
fn part_about<'a>(details: &'a str, service: &str) -> Option<&'a str> {
    let opening = format!("{service} (");
    let mut starts = details.match_indices(&opening).map(|(index, _)| index);
    let start = starts.find(|index| *index == 0 || details[..*index].ends_with("), "))?;
    let rest = &details[start + opening.len()..];
    let mut depth = 1;
    let end = rest.find(|letter| {
        depth += i32::from(letter == '(') - i32::from(letter == ')');
        depth == 0
    });
    Some(&rest[..end.unwrap_or(rest.len())])
}

#[cfg(test)]
mod tests {
    use super::part_about;

    #[test]
    fn finds_only_the_changes_of_the_named_service() {
        let details = "a_my_web (ports), a_web (image: x (new), environment: A), a_db (creat";
        let found = ["a_web", "my_web", "a_db"].map(|name| part_about(details, name));
        assert_eq!(
            found,
            [Some("image: x (new), environment: A"), None, Some("creat")]
        );
    }
}
