//! An external machine: a network namespace at the other end of a host's uplink.
//!
//! It is the host's default gateway and an external client. Only its traffic passes the host's FORWARD chain.

use crate::{Host, Netns, holder::NamespaceHolder};
use anyhow::Result;

/// Uplink addresses of the host and of the external machine.
pub const HOST_V4: &str = "192.0.2.2";
pub const HOST_V6: &str = "2001:db8::2";
pub const OUTSIDE_V4: &str = "192.0.2.9";
pub const OUTSIDE_V6: &str = "2001:db8::9";

#[derive(Debug)]
pub struct Outside {
    _holder: NamespaceHolder,
    pub net: Netns,
}

impl Outside {
    /// Creates the machine and makes it the host's default gateway.
    pub fn new(host: &Host) -> Result<Self> {
        let holder = NamespaceHolder::start()?;
        let pid = holder.id();
        let outside = Self {
            net: holder.net()?,
            _holder: holder,
        };
        host.run(
            "ip",
            &format!("link add uplink type veth peer name uplink netns {pid}"),
        )?;
        for args in uplink_setup(OUTSIDE_V4, OUTSIDE_V6) {
            outside.run("ip", &args)?;
        }
        let mut setup = uplink_setup(HOST_V4, HOST_V6).to_vec();
        setup.push(format!("route add default via {OUTSIDE_V4}"));
        setup.push(format!("-6 route add default via {OUTSIDE_V6}"));
        host.add_uplink("uplink", setup)?;
        Ok(outside)
    }

    /// Runs a program on the external machine, which must succeed.
    pub fn run(&self, program: &str, args: &str) -> Result<String> {
        self.net.run(program, args)
    }

    /// Starts an HTTP server that responds with the client's IP address.
    pub fn serve(&self, port: u16) -> Result<()> {
        self.net.serve_client_address(port)
    }
}

fn uplink_setup(v4: &str, v6: &str) -> [String; 3] {
    [
        format!("addr add {v4}/24 dev uplink"),
        format!("addr add {v6}/64 dev uplink nodad"),
        "link set uplink up".to_owned(),
    ]
}
