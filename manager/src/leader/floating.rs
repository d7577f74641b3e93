//! Keeps each floating address on a node that can serve it, while this manager leads.
//!
//! Nodes learn their addresses with their membership. The leader asks the holder every second whether it is still fit, and
//! how well it serves visitors.

mod survey;

use crate::{
    driver::DriverHandle,
    leader::{LeaderTask, hooks},
    routing::NodeRouter,
};
use futures::{StreamExt as _, stream::FuturesUnordered};
use shoal_api::v1;
use shoal_core::{
    model::{FloatingAddress, Node, NodeId, NodeState},
    request::{AddressChange, HookRun, Request, RoutingChange},
    routing::floating,
    store::StoreView,
};
use std::{collections::BTreeSet, net::IpAddr, time::Duration};
use survey::Verdict;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

/// The interval at which the store is read, which bounds the delay after a node is marked down.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A holder is compared with the other nodes once its checks have been bad for this long. A shorter fault may mean that
/// its proxy is restarting.
const FAULT_TIME: Duration = Duration::from_secs(2);

/// How long a drained holder may keep the address for its open requests, and the pause between its attempts to give it up.
const MAX_DRAIN: Duration = Duration::from_secs(30);
const DRAIN_PAUSE: Duration = Duration::from_secs(2);

/// A provider cannot reject an old holder's late call, so the hook repeats.
const HOOK_INTERVAL: Duration = Duration::from_secs(60);
const HOOK_RETRY_DELAY: Duration = Duration::from_secs(10);

/// After this many failures in a row, the next node tries. The provider keeps the address where it is meanwhile.
const MAX_HOOK_FAILURES: u32 = 2;

#[derive(Clone, Debug)]
pub(crate) struct AddressKeeper {
    pub(crate) handle: DriverHandle,
    pub(crate) nodes: NodeRouter,
}

/// An address in one generation.
pub(crate) struct Assignment {
    pub(crate) address: IpAddr,
    pub(crate) state: FloatingAddress,
}

impl LeaderTask for AddressKeeper {
    const NAME: &'static str = "addresses";

    async fn lead(&self, _term: u64) {
        let mut jobs = FuturesUnordered::new();
        let mut busy = BTreeSet::new();
        loop {
            let view = self.handle.view();
            for (address, state) in floating::all(&view).filter(|(address, _)| busy.insert(*address)) {
                jobs.push(self.keep(Assignment {
                    address,
                    state: state.clone(),
                }));
            }
            self.handle.metrics().record_task(
                Self::NAME,
                floating::all(&view).all(|(_, it)| it.error.is_empty()),
            );
            tokio::select! {
                Some(address) = jobs.next() => drop(busy.remove(&address)),
                () = sleep(CHECK_INTERVAL) => {}
            }
        }
    }
}

impl AddressKeeper {
    /// Looks after an address until its generation ends, or its holder's eligibility changes.
    async fn keep(&self, it: Assignment) -> IpAddr {
        let eligible_holder = || {
            let view = self.handle.view();
            let now = floating::get(&view, it.address)
                .filter(|now| (now.generation, &now.spec) == (it.state.generation, &it.state.spec))?;
            Some(now.holder.clone().filter(|id| {
                view.node(id)
                    .is_some_and(|node| floating::may_keep(&view, &now.spec, node))
            }))
        };
        let holder = eligible_holder().flatten();
        let change = async {
            while eligible_holder().as_ref() == Some(&holder) {
                sleep(POLL_INTERVAL).await;
            }
        };
        // The error of the hook's last run. `None` until there has been one.
        let hook = watch::Sender::new(it.state.spec.hook.is_empty().then(String::new));
        tokio::select! {
            () = change => {}
            () = self.watch_holder(&it, holder.as_ref(), &hook) => {}
            () = self.repeat_hook(&it, &hook), if holder.is_some() && !it.state.spec.hook.is_empty() => {}
        }
        it.address
    }

    async fn watch_holder(
        &self,
        it: &Assignment,
        holder: Option<&NodeId>,
        hook: &watch::Sender<Option<String>>,
    ) {
        if holder.is_none() {
            self.let_requests_finish(it).await;
        }
        let mut bad_since = None;
        loop {
            let start = Instant::now();
            let verdict = match holder {
                Some(node) => self.examine_holder(it, node).await,
                None => Verdict::Unfit(None),
            };
            let mut error = if verdict.is_holding() {
                hook.borrow().clone()
            } else {
                None
            };
            bad_since = verdict.is_bad().then(|| bad_since.unwrap_or(start));
            if holder.is_none() || bad_since.take_if(|since| since.elapsed() >= FAULT_TIME).is_some() {
                error = self.replace_holder(it, verdict).await.err().or(error);
            }
            self.report(it, error).await;
            sleep_until(start + CHECK_INTERVAL).await;
        }
    }

    /// Moves the address away from an unfit holder, or to a node that serves visitors better.
    async fn replace_holder(&self, it: &Assignment, verdict: Verdict) -> Result<(), String> {
        let node = match &verdict {
            Verdict::Unfit(_) => Some(self.find_holder(it).await?),
            Verdict::Fit(reach) | Verdict::Silent(reach) => self.find_better(it, reach).await,
        };
        if let Some(node) = node {
            tracing::info!(address = %it.address, %node, ?verdict, "moving a floating address");
            if let Verdict::Unfit(obstacle) = verdict {
                self.report(it, obstacle).await;
            }
            let generation = it.state.generation;
            self.propose(it.address, AddressChange::Assign { generation, node })
                .await;
        }
        Ok(())
    }

    /// Waits until the address can leave a holder that still works, such as a drained one, without breaking a request.
    async fn let_requests_finish(&self, it: &Assignment) {
        let works = |id: &&NodeId| {
            let view = self.handle.view();
            let node = view.node(id);
            node.is_some_and(|node| node.status.state == NodeState::Ready && !node.status.avoided)
        };
        let deadline = Instant::now() + MAX_DRAIN;
        while let Some(node) = it.state.holder.as_ref().filter(works)
            && Instant::now() < deadline
            && self.find_holder(it).await.is_ok()
            && self.is_busy(it, node).await
        {
            sleep(DRAIN_PAUSE).await;
        }
    }

    async fn repeat_hook(&self, it: &Assignment, result: &watch::Sender<Option<String>>) {
        let mut failures = 0;
        loop {
            let node = it
                .state
                .holder
                .as_ref()
                .and_then(|id| self.handle.view().node(id).cloned());
            let env = [
                ("SHOAL_ADDRESS", it.address.to_string()),
                (
                    "SHOAL_NODE",
                    node.map(|it| it.name().to_owned()).unwrap_or_default(),
                ),
                ("SHOAL_GENERATION", it.state.generation.to_string()),
            ];
            let run = HookRun {
                job: it.state.spec.hook.clone(),
                name: floating::hook_name(it.address),
                env: env.map(|(key, value)| (key.to_owned(), value)).into(),
                node: it.state.holder.clone(),
            };
            let error = hooks::run(&self.handle, run).await.err();
            let pause = error.as_ref().map_or(HOOK_INTERVAL, |_| HOOK_RETRY_DELAY);
            failures = if error.is_some() { failures + 1 } else { 0 };
            result.send_replace(Some(error.unwrap_or_default()));
            if failures >= MAX_HOOK_FAILURES
                && let Ok(node) = self.find_holder(it).await
                && it.state.holder.as_ref() != Some(&node)
            {
                self.propose(
                    it.address,
                    AddressChange::Assign {
                        generation: it.state.generation,
                        node,
                    },
                )
                .await;
            }
            sleep(pause).await;
        }
    }

    /// Stores the state of the address, if it is known and has changed.
    async fn report(&self, it: &Assignment, error: Option<String>) {
        let is_new = |error: &String| {
            floating::get(&self.handle.view(), it.address)
                .is_some_and(|now| now.confirmed != error.is_empty() || now.error != *error)
        };
        if let Some(error) = error.map(|it| format!("{it:.500}")).filter(is_new) {
            self.propose(
                it.address,
                AddressChange::Report {
                    generation: it.state.generation,
                    error,
                },
            )
            .await;
        }
    }

    async fn propose(&self, address: IpAddr, change: AddressChange) {
        // The next check repeats a write that fails.
        drop(
            self.handle
                .propose_unattended(
                    Request::ChangeRouting(RoutingChange::Address { address, change }),
                    None,
                )
                .await,
        );
    }
}

/// Returns a node's part in each address. With a hook, all matching nodes accept the address, and the provider selects one.
pub(crate) fn of_node(view: &StoreView, node: &Node) -> Vec<v1::NodeAddress> {
    let holds = |it: &FloatingAddress| {
        it.holder.as_ref() == Some(&node.id)
            || (!it.spec.hook.is_empty() && floating::matches(view, &it.spec, node))
    };
    floating::all(view)
        .map(|(address, it)| node_address(address, it, holds(it)))
        .collect()
}

fn node_address(address: IpAddr, state: &FloatingAddress, holds: bool) -> v1::NodeAddress {
    let interface = if state.spec.hook.is_empty() {
        &state.spec.interface
    } else {
        "lo"
    };
    v1::NodeAddress {
        address: address.to_string(),
        interface: interface.to_owned(),
        generation: state.generation,
        holds,
    }
}
