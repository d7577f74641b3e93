//! The `Alerts` service: adds, lists and removes the receivers of alerts.

use super::{control::write::parse_request_id, volumes::RpcResult};
use crate::services::author::Author;
use crate::{
    driver::DriverHandle,
    leader::alerts::{self, Message},
};
use reqwest::Url;
use shoal_api::{
    convert::{Details, refusal_details, status},
    v1::{self, ErrorCode, alerts_server::Alerts},
};
use shoal_core::{
    model::AlertSpec,
    report::alerts::Notification,
    request::{AlertChange, Request as Write},
};
use tonic::{Request, Response};

#[derive(Debug)]
pub(crate) struct AlertsService(pub(crate) DriverHandle);

#[tonic::async_trait]
impl Alerts for AlertsService {
    async fn add_alert(&self, request: Request<v1::AddAlertRequest>) -> RpcResult<v1::AddAlertResponse> {
        let author = &Author::of(&request)?;
        let v1::AddAlertRequest {
            name,
            spec,
            request_id,
        } = request.into_inner();
        let spec = AlertSpec::try_from(spec.unwrap_or_default())?;
        let id = parse_request_id(&request_id)?;
        let view = self.0.view();
        let change = AlertChange::Add(spec.clone());
        // A repeated request gets the result of the first.
        if id.as_ref().is_none_or(|id| view.request_outcome(id).is_none()) {
            change
                .check(&view, &name)
                .map_err(|it| status(refusal_details(it)))?;
            alerts::send(&spec, &Message::new(&view, Notification::default()))
                .await
                .map_err(|error| {
                    let details =
                        Details::new(ErrorCode::Invalid, format!("the test message failed: {error}"));
                    status(
                        details.with_hint(
                            "nothing was added; check the URL, and that the managers can reach it",
                        ),
                    )
                })?;
        }
        author
            .propose(&self.0, Write::ChangeAlert { name, change }, id)
            .await?;
        Ok(Response::new(v1::AddAlertResponse {}))
    }

    async fn remove_alert(
        &self,
        request: Request<v1::RemoveAlertRequest>,
    ) -> RpcResult<v1::RemoveAlertResponse> {
        let author = &Author::of(&request)?;
        let v1::RemoveAlertRequest { name, request_id } = request.into_inner();
        let write = Write::ChangeAlert {
            name,
            change: AlertChange::Remove,
        };
        author
            .propose(&self.0, write, parse_request_id(&request_id)?)
            .await?;
        Ok(Response::new(v1::RemoveAlertResponse {}))
    }

    async fn list_alerts(
        &self,
        _request: Request<v1::ListAlertsRequest>,
    ) -> RpcResult<v1::ListAlertsResponse> {
        let stored = self.0.view().cluster().map(|it| it.status.alerts.clone());
        let alerts = stored.into_iter().flatten().map(|(name, mut receiver)| {
            let url = Url::parse(&receiver.spec.url.0).ok();
            receiver.spec.url.0 = url
                .and_then(|it| it.host_str().map(str::to_owned))
                .unwrap_or_default();
            (name, receiver.into())
        });
        Ok(Response::new(v1::ListAlertsResponse {
            alerts: alerts.collect(),
        }))
    }
}
