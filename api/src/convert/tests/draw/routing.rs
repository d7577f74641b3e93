//! Generates routes, canaries, network probes and certificates.

use super::ValueGen;
use shoal_core::{
    model::{
        AcmeAccount, AcmeOrder, AlertFormat, AlertReceiver, AlertSpec, Bytes, CanarySpec, CanaryStatus,
        FloatingAddress, FloatingSpec, HostCertificate, HttpRoute, IssuedCertificate, NetworkProbe,
        PathMatch, RouteOptions, RouteProtocol, RouteTls, RoutingOptions, RoutingSettings, RoutingSpec,
        SecretText,
    },
    plan::dispatcher::TableCanary,
};

impl ValueGen {
    pub(super) fn routing(&mut self) -> RoutingSpec {
        RoutingSpec {
            routes: self.list(Self::route),
            publish_from: self.list(|d| shoal_core::model::PortSource {
                target: d.flag().then_some(80),
                subnet: d.range().trunc(),
            }),
            canary: self.maybe(|d| CanarySpec {
                replicas: d.number_u32(),
                weight: d.maybe(Self::number_u32),
                promote_after: d.maybe(Self::duration),
                max_errors: d.maybe(Self::number_u32),
            }),
        }
    }

    pub(super) fn route(&mut self) -> HttpRoute {
        let tls = [RouteTls::Auto, RouteTls::Off, RouteTls::Secret(self.text())];
        HttpRoute {
            host: self.text(),
            path: self.text(),
            port: self.pick(&[0, 80, u16::MAX]),
            protocol: self.pick(&[RouteProtocol::Http1, RouteProtocol::H2c, RouteProtocol::Https]),
            strip_path: self.flag(),
            sticky: self.flag(),
            tls: self.pick(&tls.each_ref()).clone(),
            redirect: self.maybe(Self::text),
            basic_auth: self.maybe(Self::text),
            basic_auth_users: self.list(Self::text),
            forward_auth: self.maybe(Self::text),
            auth_headers: self.list(Self::text),
            timeout: self.maybe(Self::duration),
            options: RouteOptions {
                matching: self.pick(&[PathMatch::Prefix, PathMatch::Segments, PathMatch::Exact]),
                request_headers: self.map(Self::text),
                response_headers: self.map(Self::text),
                allow: self.list(Self::range),
                compress: self.flag(),
                rate_interval: self.maybe(Self::duration),
                rate_burst: self.maybe(Self::number_u32),
                max_body: self.maybe(Self::number).map(Bytes),
                error_page: self.maybe(Self::text),
            },
        }
    }

    pub(super) fn routing_settings(&mut self) -> RoutingSettings {
        RoutingSettings {
            http_port: self.pick(&[80, 8080]),
            https_port: self.pick(&[443, 8443]),
            nodes: self.list(Self::text),
            trusted_proxies: self.list(|d| d.pick(&["10.0.0.0/8", "::1/128"]).parse().unwrap()),
            access_log: self.flag(),
            acme: self.text(),
            acme_root: self.text(),
            acme_email: self.text(),
            options: RoutingOptions {
                proxy_protocol: self.list(Self::range),
                health_path: self.text(),
                eab_id: self.text(),
                eab_key: self.text(),
                dns_zones: self.list(Self::text),
                dns_server: self.text(),
                dns_key: self.text(),
                dns_hook: self.text(),
                dns_delay: self.maybe(Self::duration),
            },
        }
    }

    pub(super) fn canary_status(&mut self) -> CanaryStatus {
        CanaryStatus {
            healthy_since: self.maybe(Self::timestamp),
            promoted: self.flag(),
            failure: self.maybe(Self::text),
        }
    }

    pub(super) fn table_canary(&mut self) -> TableCanary {
        TableCanary {
            weight: self.maybe(Self::number_u32),
            since: self.timestamp(),
        }
    }

    pub(super) fn probe(&mut self) -> NetworkProbe {
        NetworkProbe {
            port: self.pick(&[1, u16::MAX]),
            path: self.maybe(Self::text),
            host: self.maybe(Self::text),
        }
    }

    pub(super) fn certificate(&mut self) -> HostCertificate {
        HostCertificate {
            host: self.text(),
            meta: self.meta(),
            directory: self.text(),
            issued: self.maybe(|d| IssuedCertificate {
                pem: SecretText(d.text()),
                not_before: d.wall(),
                not_after: d.wall(),
            }),
            order: self.maybe(|d| AcmeOrder {
                url: d.text(),
                key: SecretText(d.text()),
            }),
            next_attempt: self.wall(),
            failures: self.number_u32(),
            issued_by: self.text(),
            error: self.text(),
        }
    }

    pub(super) fn alert_receiver(&mut self) -> AlertReceiver {
        use AlertFormat::{Discord, Heartbeat, Json, Mail, Ntfy, Slack, Teams};
        AlertReceiver {
            spec: AlertSpec {
                url: SecretText(self.text()),
                format: self.pick(&[Json, Slack, Ntfy, Mail, Heartbeat, Discord, Teams]),
                mail_from: self.text(),
                mail_to: self.list(Self::text),
            },
            notified: self.list(Self::text).into_iter().collect(),
            error: self.text(),
            is_partly_delivered: self.flag(),
        }
    }

    pub(super) fn floating_address(&mut self) -> FloatingAddress {
        FloatingAddress {
            spec: FloatingSpec {
                nodes: self.list(Self::text),
                interface: self.text(),
                hook: self.text(),
            },
            holder: self.maybe(Self::node_id),
            generation: self.number(),
            confirmed: self.flag(),
            error: self.text(),
        }
    }

    pub(super) fn acme_account(&mut self) -> AcmeAccount {
        AcmeAccount {
            directory: self.text(),
            email: self.text(),
            url: self.text(),
            key: SecretText(self.text()),
            thumbprint: self.text(),
        }
    }
}
