//! Reads the stick table page by page for `tcpffee sticks export`.

use std::collections::HashMap;

use super::api::Statistics;
use crate::control::WITNESS_REFUSAL;
use crate::control::stick_line::{ExportPage, ExportPosition, StickLine};
use crate::stick_table::listing::EntryView;
use crate::stick_table::replicated::node::Phase;
use crate::stick_table::{Cursor, PageLimits};
use crate::util::clock::in_ms;

const PAGE: PageLimits = PageLimits {
    limit: 8_192,
    slice_bytes: 1 << 20,
    slots: 131_072,
};

impl Statistics {
    /// Returns the page of `tcpffee sticks export` that follows the position `after`. An export may
    /// be used as a backup, so this fails if it could be incomplete, for example while the node is
    /// joining the cluster.
    pub(super) fn export_page(&self, after: Option<&ExportPosition>) -> Result<ExportPage, String> {
        let (generation, table) = (self.sources.proxy.generation(), &self.sources.table);
        if generation.config.is_witness {
            return Err(WITNESS_REFUSAL.to_owned());
        }
        let phase = self.sources.cluster.as_ref().map(|it| it.node.phase());
        if matches!(
            phase,
            Some(Phase::Starting | Phase::CatchingUp | Phase::Claiming)
        ) {
            return Err("this node is joining the cluster; try again in a moment".to_owned());
        }
        let table_id = (std::process::id(), phase.is_some_and(Phase::is_alone));
        let from = after.map_or(Some(Cursor::START), |it| {
            Cursor::parse(&it.cursor).filter(|_| it.table_id == table_id)
        });
        let from = from
            .ok_or("the export is incomplete: the process or its cluster has changed; repeat it")?;

        let names = generation.groups.by_lasting_name().into_iter();
        let groups =
            HashMap::<_, _>::from_iter(names.map(|(name, group)| (group.stick_id, (name, group))));
        // Format each stick as a line. Skip sticks whose group is no longer configured or whose
        // service is no longer sticky, because these sticks will not be used anyway.
        let line = |entry: &EntryView| {
            let (name, group) = groups
                .get(&entry.group)
                .filter(|(_, it)| it.settings.service.sticky)?;
            let left = entry
                .expires_in
                .unwrap_or(group.settings.service.expiration);
            let line = StickLine {
                key: entry.key.as_ref().to_string(),
                group: name.clone(),
                seconds: Some(in_ms(left).div_ceil(1_000)),
            };
            (!left.is_zero()).then(|| format!("{line}\n"))
        };
        let (entries, next) = table.find(from, PAGE, self.sources.clock.now(), |_, _| true);
        Ok(ExportPage {
            text: entries.iter().filter_map(line).collect(),
            total: table.entries(),
            next: next.map(|it| ExportPosition {
                cursor: it.to_u64().to_string(),
                table_id,
            }),
        })
    }
}
