//! Parsers for `--gpus` and `--generic-resource`.

use super::values::split_csv;
use shoal_core::model::{GpuChoice, GpuRequest};

/// Parses Docker's syntax: `all`, a number, or the CSV fields `device=0,1`, `count=…`, `driver=…` and
/// `capabilities=…`.
///
/// Capabilities are ignored: the node's CDI files determine which parts of the driver a container gets.
pub(super) fn parse_gpus(text: &str) -> Result<GpuRequest, String> {
    let expected = || format!("expected all, a number or device=ID[,ID], found {text:?}");
    let mut vendor = String::new();
    let mut count = None;
    let mut ids = Vec::new();
    // Docker requires quotes around a list of devices, but the unquoted form is unambiguous.
    let mut in_device_list = false;
    for field in split_csv(text)? {
        let (key, value) = field.split_once('=').unwrap_or(("", &field));
        let is_bare = !field.contains('=');
        match key {
            "" if is_bare && in_device_list => ids.push(value.to_owned()),
            "" | "count" if count.is_none() => {
                count = Some(match value {
                    "all" | "-1" => GpuChoice::All,
                    number => GpuChoice::Count(number.parse().map_err(|_unreadable| expected())?),
                });
            }
            "device" if ids.is_empty() => ids = value.split(',').map(str::to_owned).collect(),
            "driver" => value.clone_into(&mut vendor),
            "capabilities" => {}
            _ => return Err(expected()),
        }
        in_device_list = key == "device" || (is_bare && in_device_list);
    }
    let choice = match (count, ids.is_empty()) {
        (Some(count), true) => count,
        (None, false) if ids.iter().all(|id| !id.is_empty()) => GpuChoice::Ids(ids),
        (None, true) => GpuChoice::Count(1),
        _ => return Err(expected()),
    };
    Ok(GpuRequest { vendor, choice })
}

/// Parses `KIND=N`.
pub(super) fn parse_generic_resource(text: &str) -> Result<(String, u64), String> {
    let parts = text.split_once('=').filter(|(kind, _)| !kind.is_empty());
    let parsed = parts.and_then(|(kind, count)| Some((kind.to_owned(), count.parse().ok()?)));
    parsed.ok_or_else(|| format!("expected KIND=NUMBER, such as gpu=2, found {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_docker_gpu_syntax() {
        let ids = |ids: &[&str]| GpuChoice::Ids(ids.iter().map(|id| (*id).to_owned()).collect());
        for (text, expect) in [
            ("all", Some(("", GpuChoice::All))),
            ("2", Some(("", GpuChoice::Count(2)))),
            ("0", Some(("", GpuChoice::Count(0)))),
            ("device=GPU-3a", Some(("", ids(&["GPU-3a"])))),
            ("\"device=0,2\"", Some(("", ids(&["0", "2"])))),
            ("device=0,2", Some(("", ids(&["0", "2"])))),
            ("all,capabilities=utility", Some(("", GpuChoice::All))),
            ("driver=nvidia,count=3", Some(("nvidia", GpuChoice::Count(3)))),
            ("driver=nvidia", Some(("nvidia", GpuChoice::Count(1)))),
            ("some", None),
            ("1,2", None),
            ("count=1,device=0", None),
            ("device=", None),
            ("options=a", None),
        ] {
            let actual = parse_gpus(text).ok();
            let expected = expect.map(|(vendor, choice)| GpuRequest {
                vendor: vendor.to_owned(),
                choice,
            });
            assert_eq!(actual, expected, "{text}");
        }
    }

    #[test]
    fn generic_resource_needs_kind_and_number() {
        assert_eq!(parse_generic_resource("gpu=2"), Ok(("gpu".to_owned(), 2)));
        for wrong in ["gpu", "=2", "gpu=x", "gpu=-1"] {
            assert!(parse_generic_resource(wrong).is_err(), "{wrong}");
        }
    }
}
