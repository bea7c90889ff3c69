//! Carries out the steps of `tcpffee sticks rebalance`. Idle clients move as in `sticks import`, and
//! connected ones as in `sticks move --close`.
//!
//! A client's idle time follows from its stick's time left. So after a cluster's `expiration` was raised,
//! older sticks look idle for that much longer.

mod plan; // chooses the clients that move, and their new groups

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

use serde_json::json;

use super::Supervisor;
use super::receivers::Receivers;
use crate::config::{ServiceId, ServiceSettings};
use crate::control::Reply;
use crate::control::chosen_groups::ChosenGroups;
use crate::control::rebalance::{Rebalance, RebalanceProgress, RebalanceStep};
use crate::groups::{Group, Groups, Status, StickId};
use crate::net::address::Port;
use crate::proxy::generation::Generation;
use crate::stick_table::listing::EntryView;
use crate::stick_table::question::Question;
use crate::stick_table::replicated::node::{Answers, NotPlaced, Phase};
use crate::stick_table::{Cursor, ImportedStick, Key, PageLimits};
use crate::util::clock::{Millis, in_ms};
use crate::util::event_log::EventKind;
use crate::util::{counted, listed};
use plan::{Client, Move, Plan, Scope};

/// The maximum number of idle clients that one step moves.
const MOVES_AT_ONCE: usize = 8_192;
/// The least pause after a connected client has moved, so that the servers get no rush of logins.
const CLOSE_PAUSE: Duration = Duration::from_millis(20);
/// The maximum number of plans in one run. A further plan replaces moves that have failed.
const MAX_PLANS: u32 = 4;
/// A run whose command has sent no request for this long is dropped.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);
const PAGE: PageLimits = PageLimits {
    limit: 8_192,
    slice_bytes: usize::MAX,
    slots: usize::MAX,
};

/// A rebalance in progress.
pub(super) struct Run {
    id: u64,
    asked_at: Instant,
    options: Rebalance,
    services: BTreeSet<ServiceId>,
    /// The groups of `--group` or `--host`, by their stick ids, which a reload does not change.
    scope: Scope,
    plan: Plan,
    plans: u32,
    /// The [`Run::circumstances`] for which `plan` was made.
    planned_for: (u64, Vec<Status>),
    receivers: Receivers,
    /// The number of moves of the current plan that have failed.
    failures: u64,
    /// The clients that turned out to be in use when they should move.
    in_use: HashSet<Key>,
    /// The clients whose connections the run has closed. A later plan still counts them as connected.
    closed: HashSet<Key>,
    /// Each group's clients before the first move.
    before: HashMap<StickId, Load>,
    /// Each group's clients after the moves so far.
    after: HashMap<StickId, Load>,
    moved: u64,
    notes: BTreeSet<String>,
}

#[derive(Clone, Copy, Default)]
struct Load {
    clients: usize,
    connected: usize,
}

impl Run {
    pub fn is_abandoned(&self) -> bool {
        self.asked_at.elapsed() > ABANDONED_AFTER
    }

    /// Returns the number of planned moves that `--limit` still allows.
    fn left(&self) -> usize {
        let allowed = self.options.limit.map_or(u64::MAX, |it| it - self.moved);
        allowed.min(self.plan.moves.len() as u64) as usize
    }

    /// Returns the number of the configuration and the groups' statuses. A change needs a new plan.
    fn circumstances(&self, generation: &Generation) -> (u64, Vec<Status>) {
        let groups = generation
            .groups
            .iter()
            .filter(|it| self.services.contains(&it.service));
        (generation.number, groups.map(Group::status).collect())
    }

    /// Returns why a group may end up with less than its share by weight.
    fn remark(&self, group: &Group, now: Millis) -> Option<String> {
        let lacks_ports = Port::of_service(&group.settings.service).count() > group.targets.count();
        let remarks = [
            (group.is_backup(), "backup"),
            (
                !group.counters.slots.has_room(),
                "max_connections is reached",
            ),
            (
                group.slow_start_left(now).is_some(),
                "slow_start has not ended",
            ),
            (group.settings.is_reserved(), "reserved by clients"),
            (lacks_ports, "it lacks some ports"),
        ];
        let remark = || Some(remarks.iter().find(|it| it.0)?.1.to_owned());
        self.receivers.obstacle(group, now).or_else(remark)
    }

    /// Returns why this host can test none of the groups that are Up in one of the run's services, as on a
    /// standby that lacks its `bind_source` address.
    fn why_untested(&self, groups: &Groups) -> Option<String> {
        self.services.iter().find_map(|&service| {
            let up = groups
                .of_service(service)
                .filter(|it| it.status() == Status::Up);
            let why = |it: &Group| {
                Some(format!(
                    "{}: {}",
                    it.title(),
                    self.receivers.why_untested(it)?
                ))
            };
            up.map(why).collect::<Option<Vec<_>>>()?.into_iter().next()
        })
    }

    fn count(&mut self, done: &Move) {
        let is_connected = done.client.connections > 0;
        let from = self.after.entry(done.from).or_default();
        from.clients = from.clients.saturating_sub(1);
        from.connected = from.connected.saturating_sub(is_connected.into());
        let to = self.after.entry(done.to).or_default();
        to.clients += 1;
        to.connected += usize::from(is_connected);
        self.moved += 1;
        self.closed
            .extend(is_connected.then(|| done.client.key.clone()));
    }

    /// Describes the client of a stick. Returns `None` if the stick has expired or has no service.
    fn client(&self, stick: EntryView, groups: &Groups) -> Option<Client> {
        let expiration = groups.service(stick.key.ip.service())?.expiration;
        let left = Some(stick.expires_in.unwrap_or(expiration)).filter(|it| !it.is_zero())?;
        let is_in_use = stick.provisional
            || self.in_use.contains(&stick.key)
            || self.closed.contains(&stick.key);
        let connections = stick.connections.max(is_in_use.into());
        let idle = if connections > 0 {
            Duration::ZERO
        } else {
            expiration.saturating_sub(left)
        };
        let may_move = self.options.close || (connections == 0 && idle >= self.options.idle);
        Some(Client {
            key: stick.key,
            idle,
            connections,
            may_move,
        })
    }

    fn report(&self, groups: &Groups, now: Millis) -> (String, Vec<String>) {
        let verb = if self.options.dry_run {
            "would move"
        } else {
            "moved"
        };
        let (plan, failed) = (&self.plan, self.failures);
        let text = format!(
            "{} {verb}, {} cannot move",
            counted(self.moved, "client"),
            plan.busy + plan.unplaced + failed
        );
        let mut shown = Vec::from_iter(
            groups
                .iter()
                .filter(|it| self.services.contains(&it.service)),
        );
        shown.sort_by_cached_key(|it| (!it.settings.is_numbered()).then(|| it.label()));
        let mut lines = Vec::from_iter(shown.into_iter().map(|group| {
            let [before, after] = [&self.before, &self.after]
                .map(|it| it.get(&group.stick_id).copied().unwrap_or_default());
            let remark = self.remark(group, now).map(|it| format!(" ({it})"));
            let (title, remark) = (group.title(), remark.unwrap_or_default());
            format!(
                "{title}: {} -> {} clients{remark}; {} -> {} connected",
                before.clients, after.clients, before.connected, after.connected
            )
        }));
        let why_busy = match self.options.idle.as_secs_f64() {
            0.0 => "connected; add --close".to_owned(),
            idle => {
                format!("connected, or idle for less than {idle} s; lower --idle, or add --close")
            }
        };
        let counts = [
            (
                self.closed.len() as u64,
                "with open connections, which the move closes".to_owned(),
            ),
            (plan.busy, why_busy),
            (
                plan.unplaced,
                "without a group that is Up, suits them and has room".to_owned(),
            ),
            (
                failed,
                "became active meanwhile, or their groups changed; repeat the command".to_owned(),
            ),
            (
                plan.moves.len() as u64,
                "more would move without --limit".to_owned(),
            ),
        ];
        lines.extend(
            counts
                .iter()
                .filter(|it| it.0 > 0)
                .map(|(count, what)| format!("{count} {what}")),
        );
        lines.extend(self.notes.iter().cloned());
        (text, lines)
    }
}

impl Supervisor {
    pub(super) fn rebalance(&mut self, step: &RebalanceStep, reply: Reply) {
        let result = match step {
            RebalanceStep::Start(options) => self
                .start_rebalance(options, None)
                .map(|run| (run, Duration::ZERO)),
            RebalanceStep::StartFor { groups, options } => self
                .start_rebalance(options, Some(groups))
                .map(|run| (run, Duration::ZERO)),
            RebalanceStep::Continue { run } => match self.rebalance.take_if(|it| it.id == *run) {
                Some(mut run) => match self.move_some(&mut run) {
                    Ok(pause) => Ok((run, pause)),
                    Err(why) => Err(format!(
                        "stopped after {}: {why}; it is safe to repeat the command",
                        counted(run.moved, "move")
                    )),
                },
                None => Err(
                    "stopped by another rebalance or an upgrade; it is safe to repeat the command"
                        .to_owned(),
                ),
            },
        };
        let (mut run, pause) = match result {
            Ok(next) => next,
            Err(why) => return reply.failed(why, Vec::new()),
        };
        if run.left() > 0 {
            reply.data(json!(RebalanceProgress {
                run: run.id,
                moved: run.moved,
                left: run.left() as u64,
                pause
            }));
            run.asked_at = Instant::now();
            self.rebalance = Some(run);
            return;
        }
        let (text, mut lines) = run.report(&self.proxy.generation().groups, self.clock.now());
        if !run.options.dry_run {
            let event = format!("sticks rebalance: {text}");
            log::info!("{event}");
            self.event_log.note(EventKind::Operator, false, event);
            lines.extend(self.save_sticks());
        }
        reply.done(text, lines);
    }

    fn start_rebalance(
        &self,
        options: &Rebalance,
        chosen: Option<&ChosenGroups>,
    ) -> Result<Run, String> {
        let generation = self.proxy.generation();
        let chosen = chosen.map(|it| it.find(&generation.groups)).transpose()?;
        let has_chosen_group = |service: ServiceId| {
            chosen
                .as_ref()
                .is_none_or(|all| all.iter().any(|it| it.service == service))
        };
        let all = generation
            .config
            .services
            .iter()
            .filter(|it| it.has_ports());
        let named = all
            .clone()
            .filter(|it| options.service.is_none() || it.name == options.service)
            .filter(|it| has_chosen_group(it.id));
        if let Some(name) = options
            .service
            .as_ref()
            .filter(|_| named.clone().count() == 0)
        {
            return Err(
                match listed(all.filter_map(|it| it.name.as_ref()), 10).as_str() {
                    "" => "the file has no named services".to_owned(),
                    names => format!("there is no service {name:?}; services are {names}"),
                },
            );
        }
        let why_skipped = |service: &ServiceSettings| {
            let is_everybody = service.client_key(self.environment.key_type).is_everybody();
            let why = (!service.sticky)
                .then_some("sticky = false")
                .or(is_everybody.then_some("key = \"everybody\""))?;
            Some(format!("{} is skipped: {why}", service.title()))
        };
        let mut run = Run {
            id: self.clock.now().0,
            asked_at: Instant::now(),
            options: options.clone(),
            services: named
                .clone()
                .filter(|it| why_skipped(it).is_none())
                .map(|it| it.id)
                .collect(),
            scope: chosen.as_ref().map_or(Scope::All, |all| {
                Scope::Groups(all.iter().map(|it| it.stick_id).collect())
            }),
            plan: Plan::default(),
            plans: 0,
            planned_for: (0, Vec::new()),
            receivers: Receivers::default(),
            failures: 0,
            in_use: HashSet::new(),
            before: HashMap::new(),
            after: HashMap::new(),
            moved: 0,
            closed: HashSet::new(),
            notes: named.filter_map(|it| why_skipped(it)).collect(),
        };
        self.make_plan(&mut run)?;
        // Without `--group` or `--host`, the report gives this reason, and the command exits with 0.
        if chosen.is_some()
            && let Some(why) = run.why_untested(&generation.groups)
        {
            return Err(format!(
                "no client has moved, because this node cannot test {why}"
            ));
        }
        if options.dry_run {
            for planned in run.plan.moves.split_off(run.plan.moves.len() - run.left()) {
                run.count(&planned);
            }
        }
        Ok(run)
    }

    /// Waits until the log has the latest activity of the clients of all nodes. Nodes report it only a
    /// few times per `expiration`, but also before they answer any question.
    fn await_reports(&self, run: &mut Run) -> Result<(), String> {
        let Some(node) = self.mode.cluster().map(|it| it.node()) else {
            return Ok(());
        };
        let answers = match node.phase() {
            Phase::Alone => Answers::default(),
            Phase::Joined | Phase::Refusing => {
                node.operators().ask(Question::InGroup(StickId(0)))?
            }
            _ => return Err("this node is joining the cluster; try again in a moment".to_owned()),
        };
        run.notes.extend(self.unconfirmed_move_warnings(&answers));
        Ok(())
    }

    fn make_plan(&self, run: &mut Run) -> Result<(), String> {
        self.await_reports(run)?;
        let generation = self.proxy.generation();
        let table = self.mode.table_reader();
        let now = self.clock.now();
        let (mut clients, mut next) = (HashMap::<_, Vec<_>>::new(), Some(Cursor::START));
        while let Some(from) = next {
            let sticks;
            (sticks, next) = table.find(from, PAGE, now, |key, _| {
                run.services.contains(&key.ip.service())
            });
            for stick in sticks {
                clients
                    .entry(stick.group)
                    .or_default()
                    .extend(run.client(stick, &generation.groups));
            }
        }
        if run.plans == 0 {
            for (&id, all) in &clients {
                let connected = all.iter().filter(|it| it.connections > 0).count();
                let clients = all.len();
                run.before.insert(id, Load { clients, connected });
            }
            run.after.clone_from(&run.before);
        }
        run.receivers = Receivers::probe(&generation, &self.health.view(), &run.services, now);
        run.planned_for = run.circumstances(&generation);
        let plan = if run.options.close {
            plan::plan_apart
        } else {
            plan::plan
        };
        run.plan = plan(&generation.groups, &run.receivers, &run.scope, clients, now);
        (run.plans, run.failures) = (run.plans + 1, 0);
        Ok(())
    }

    /// Moves the next idle clients of the plan, or one connected client. Returns the pause before the
    /// next step.
    fn move_some(&self, run: &mut Run) -> Result<Duration, String> {
        if run.planned_for != run.circumstances(&self.proxy.generation()) {
            self.make_plan(run)?;
        }
        let next = run
            .plan
            .moves
            .iter()
            .rev()
            .take(run.left().min(MOVES_AT_ONCE));
        let idle = next.take_while(|it| it.client.connections == 0).count();
        let mut pause = Duration::ZERO;
        if idle > 0 {
            self.await_reports(run)?;
            let moves = self.next_moves(run, idle);
            self.move_idle(run, moves)?;
        } else if let Some(next) = self.next_moves(run, 1).pop() {
            let started = Instant::now();
            let closed = self
                .place(&next.client.key, next.to, true)
                .map_err(|why| match why {
                    NotPlaced::Other(why) => why,
                    NotPlaced::InUse(_) | NotPlaced::TableFull => {
                        "the stick table is full".to_owned()
                    }
                })?;
            run.notes.extend(self.unconfirmed_move_warnings(&closed));
            run.count(&next);
            // Without the log, a move pauses the workers. Leave them nine tenths of the time.
            let uses_log = self
                .mode
                .cluster()
                .is_some_and(|it| !it.node().phase().is_alone());
            let paused = if uses_log {
                Duration::ZERO
            } else {
                started.elapsed()
            };
            pause = (paused * 9).clamp(CLOSE_PAUSE, Duration::from_secs(1));
        }
        if run.plan.moves.is_empty() && run.failures > 0 && run.plans < MAX_PLANS {
            self.make_plan(run)?;
        }
        Ok(pause)
    }

    /// Takes the next `count` moves out of the plan. Returns those that are still right, with the
    /// current state of their clients.
    fn next_moves(&self, run: &mut Run, count: usize) -> Vec<Move> {
        let generation = self.proxy.generation();
        let table = self.mode.table_reader();
        let now = self.clock.now();
        let (groups, mut receives) = (&generation.groups, HashMap::new());
        let planned = run
            .plan
            .moves
            .split_off(run.plan.moves.len().saturating_sub(count));
        let moves = Vec::from_iter(planned.into_iter().rev().filter_map(
            |Move { client, from, to }| {
                let stick = table
                    .stick(client.key.as_ref(), now)
                    .filter(|it| it.group == from)?;
                let client = run.client(stick, groups).filter(|it| it.may_move)?;
                let is_able = || {
                    groups
                        .by_stick_id(to)
                        .is_some_and(|it| run.receivers.obstacle(it, now).is_none())
                };
                receives
                    .entry(to)
                    .or_insert_with(is_able)
                    .then_some(Move { client, from, to })
            },
        ));
        run.failures += (count - moves.len()) as u64;
        moves
    }

    fn move_idle(&self, run: &mut Run, moves: Vec<Move>) -> Result<(), String> {
        let generation = self.proxy.generation();
        let sticks = Vec::from_iter(moves.iter().map(|Move { client, to, .. }| {
            let expiration = generation
                .groups
                .service(client.key.ip.service())
                .map(|it| it.expiration);
            let left = expiration.unwrap_or_default().saturating_sub(client.idle);
            ImportedStick {
                key: client.key.clone(),
                group: *to,
                left_ms: in_ms(left),
            }
        }));
        for (done, result) in moves
            .into_iter()
            .zip(self.import_sticks(&sticks, self.clock.now())?)
        {
            if result.is_ok() {
                run.count(&done);
            } else {
                run.failures += 1;
                run.in_use.insert(done.client.key);
            }
        }
        Ok(())
    }
}
