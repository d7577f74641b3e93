//! Block I/O flags: weights and per-device rate limits.
//!
//! The flags are those of `docker run`. In `service update` a value changes one device, and 0 removes its
//! limit.

use clap::Args;
use shoal_core::model::{BlockIo, Bytes, DeviceIo};

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct IoFlags {
    /// Block IO (relative weight), between 10 and 1000, or 0 to disable (default 0)
    #[arg(long, value_name = "NUMBER", value_parser = parse_weight)]
    blkio_weight: Option<u16>,
    /// Block IO weight of a device (relative device weight)
    #[arg(long, value_name = "DEVICE:NUMBER", value_parser = parse_device_weight)]
    blkio_weight_device: Vec<DeviceValue<u16>>,
    /// Limit read rate (bytes per second) from a device
    #[arg(long, value_name = "DEVICE:BYTES", value_parser = parse_device_bps)]
    device_read_bps: Vec<DeviceValue<u64>>,
    /// Limit read rate (IO per second) from a device
    #[arg(long, value_name = "DEVICE:NUMBER", value_parser = parse_device_iops)]
    device_read_iops: Vec<DeviceValue<u64>>,
    /// Limit write rate (bytes per second) to a device
    #[arg(long, value_name = "DEVICE:BYTES", value_parser = parse_device_bps)]
    device_write_bps: Vec<DeviceValue<u64>>,
    /// Limit write rate (IO per second) to a device
    #[arg(long, value_name = "DEVICE:NUMBER", value_parser = parse_device_iops)]
    device_write_iops: Vec<DeviceValue<u64>>,
}

/// A value for one host device.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DeviceValue<T> {
    path: String,
    amount: T,
}

impl IoFlags {
    pub(super) fn apply(&self, io: &mut BlockIo) {
        if let Some(weight) = self.blkio_weight {
            io.weight = (weight != 0).then_some(weight);
        }
        for DeviceValue { path, amount } in &self.blkio_weight_device {
            io.devices.entry(path.clone()).or_default().weight = (*amount != 0).then_some(*amount);
        }
        type FieldAccessor = fn(&mut DeviceIo) -> &mut Option<u64>;
        let limits: [(&[DeviceValue<u64>], FieldAccessor); 4] = [
            (&self.device_read_bps, |io| &mut io.read_bps),
            (&self.device_read_iops, |io| &mut io.read_iops),
            (&self.device_write_bps, |io| &mut io.write_bps),
            (&self.device_write_iops, |io| &mut io.write_iops),
        ];
        for (limits, field) in limits {
            for DeviceValue { path, amount } in limits {
                *field(io.devices.entry(path.clone()).or_default()) = (*amount != 0).then_some(*amount);
            }
        }
        io.devices.retain(|_, device| *device != DeviceIo::default());
    }
}

fn parse_weight(text: &str) -> Result<u16, String> {
    let number = text.parse().ok();
    let number = number.filter(|number| matches!(number, 0 | 10..=1000));
    number.ok_or_else(|| format!("expected 10 to 1000, or 0 for the default weight, found {text:?}"))
}

/// Parses `DEVICE:VALUE`. As in Docker, the path cannot contain a colon.
fn parse_device_value<T>(
    text: &str,
    read: impl Fn(&str) -> Result<T, String>,
) -> Result<DeviceValue<T>, String> {
    let (path, amount) = text.split_once(':').unwrap_or((text, ""));
    if !path.starts_with("/dev/") || amount.is_empty() {
        return Err(format!(
            "expected a device and a number such as /dev/sda:100, found {text:?}"
        ));
    }
    Ok(DeviceValue {
        path: path.to_owned(),
        amount: read(amount)?,
    })
}

fn parse_device_weight(text: &str) -> Result<DeviceValue<u16>, String> {
    parse_device_value(text, parse_weight)
}

fn parse_device_bps(text: &str) -> Result<DeviceValue<u64>, String> {
    let read = |amount: &str| amount.parse::<Bytes>().map(|bytes| bytes.0);
    parse_device_value(text, |amount| read(amount).map_err(|error| error.to_string()))
}

fn parse_device_iops(text: &str) -> Result<DeviceValue<u64>, String> {
    let fail = |amount: &str| format!("expected a number of operations, found {amount:?}");
    parse_device_value(text, |amount| amount.parse().map_err(|_not_one| fail(amount)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        io: IoFlags,
    }

    fn change(io: &mut BlockIo, line: &str) -> Result<(), String> {
        let words = ["run"].into_iter().chain(line.split(' '));
        let line = Line::try_parse_from(words).map_err(|error| error.to_string())?;
        line.io.apply(io);
        Ok(())
    }

    #[test]
    fn flags_set_and_clear_device_limits() {
        let mut io = BlockIo::default();
        change(
            &mut io,
            "--blkio-weight 300 --blkio-weight-device /dev/sda:200 --device-read-bps /dev/sda:1mb --device-read-iops \
             /dev/sda:100 --device-write-bps /dev/sdb:512k --device-write-iops /dev/sdb:10",
        )
        .unwrap();
        let sda = DeviceIo {
            weight: Some(200),
            read_bps: Some(1 << 20),
            read_iops: Some(100),
            ..DeviceIo::default()
        };
        let sdb = DeviceIo {
            write_bps: Some(512 << 10),
            write_iops: Some(10),
            ..DeviceIo::default()
        };
        let expect = [("/dev/sda".to_owned(), sda), ("/dev/sdb".to_owned(), sdb)];
        assert_eq!((io.weight, &io.devices), (Some(300), &expect.into()));
        change(
            &mut io,
            "--blkio-weight 0 --device-write-bps /dev/sdb:0 --device-write-iops /dev/sdb:0",
        )
        .unwrap();
        assert_eq!((io.weight, io.devices.len()), (None, 1));
    }

    #[test]
    fn errors_describe_expected_value() {
        for (line, expect) in [
            ("--blkio-weight 5", "expected 10 to 1000"),
            ("--blkio-weight-device /dev/sda:2000", "expected 10 to 1000"),
            ("--device-read-bps /dev/sda", "such as /dev/sda:100"),
            ("--device-read-bps sda:1mb", "such as /dev/sda:100"),
            ("--device-read-bps /dev/sda:much", "expected a size"),
            ("--device-write-iops /dev/sda:1mb", "a number of operations"),
        ] {
            let error = change(&mut BlockIo::default(), line).unwrap_err();
            assert!(error.contains(expect), "{line}: {error}");
        }
    }
}
