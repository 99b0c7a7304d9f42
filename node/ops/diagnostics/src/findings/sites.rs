//! Standby sites that could not take over.

use super::Finding;
use crate::{
    naming::shard_letter,
    sites::{SiteState, format_lag, lack_of_memory, site_states},
    status::ClusterStatus,
    table::pluralize,
    view::{Member, Shard},
};

const LAG_MS_MAX: u64 = 10_000;

pub(super) fn check(status: &ClusterStatus) -> Vec<Finding> {
    let sites: Vec<_> = site_states(status).into_iter().filter(|site| !site.primary).collect();
    let mut findings: Vec<_> = sites.iter().filter_map(|site| check_site(site, status)).collect();
    let standbys = status.view.members().filter(|member| member.is_standby);
    findings.extend(standbys.filter_map(|standby| check_size(standby, status)));
    // While the standbys keep up, the wait is too short to be worth a finding.
    if sites.iter().any(|site| site.replicating_nodes < site.nodes) {
        findings.extend(check_retention(status));
    }
    findings
}

fn check_site(site: &SiteState, status: &ClusterStatus) -> Option<Finding> {
    let (name, shards) = (&site.name, status.view.shards.iter().enumerate());
    let missing = shards.filter(|(_, shard)| shard.replicas_in(name).next().is_none());
    let missing: Vec<_> = missing.map(|(index, _)| shard_letter(index).to_string()).collect();
    if !missing.is_empty() {
        let finding = Finding::degraded(
            format!("site {name} has no node of shard {}", missing.join(", ")),
            "The cluster cannot switch to this site, and a promotion would lose the keys of those \
             shards. Add empty nodes there.",
        );
        let seed = status.suggested_seed();
        return Some(finding.with_fix(format_args!("site add {name} NEW:PORT --node {seed}")));
    }
    let lag_ms = site.lag_ms.filter(|lag_ms| *lag_ms > LAG_MS_MAX)?;
    Some(Finding::degraded(
        format!("site {name} is {} behind", format_lag(lag_ms)),
        "A promotion would lose the writes of that time. The primary site is not affected. Check \
         the link between the sites, and the disks and memory of the standbys.",
    ))
}

fn check_size(standby: &Member, status: &ClusterStatus) -> Option<Finding> {
    Some(Finding::degraded(
        lack_of_memory(standby, status)?,
        "A standby does not limit the writes of its shard, so it fails when the data no longer fits. \
         After a promotion, it would evict keys or refuse writes. Raise its maxmemory, or its memory.",
    ))
}

fn check_retention(status: &ClusterStatus) -> Option<Finding> {
    let leaders = status.view.shards.iter().filter_map(Shard::leader);
    let counts = leaders.filter_map(|leader| Some(status.health(&leader.id)?.retaining_migrations));
    let count = counts.max().filter(|count| *count > 0)?;
    let finding = Finding::advice(
        format!(
            "the keys of {} are retained for the standby sites",
            pluralize(count as u64, "migration")
        ),
        "The source keeps its copy in memory, and the slots cannot move again, until the standbys of \
         the target have them. If you release the keys earlier, a promotion can lose them.",
    );
    Some(finding.with_fix(format_args!("site release --node {}", status.suggested_seed())))
}

#[cfg(test)]
mod tests {
    use super::super::{diagnose, finding_lines};
    use super::*;
    use crate::status::fixture::{status_from_view, view_with_standbys};

    #[test]
    fn current_standby_site_has_no_findings() {
        let status = status_from_view(view_with_standbys());
        assert_eq!(diagnose(&status), []);
        let sites = site_states(&status);
        let lags: Vec<_> = sites.iter().map(|it| (it.name.as_str(), it.lag_ms)).collect();
        assert_eq!(lags, [("main", None), ("dr", Some(40))]);
    }

    #[test]
    fn incomplete_site_is_degraded() {
        let mut view = view_with_standbys();
        view.shards[1].standbys.clear();
        let lines = finding_lines(&check(&status_from_view(view)));
        assert_eq!(lines, ["degraded: site dr has no node of shard B"]);
    }

    #[test]
    fn lag_and_retained_keys_are_reported_while_a_standby_is_down() {
        let mut view = view_with_standbys();
        view.shards[0].standbys[0].id = "silent".into();
        let mut status = status_from_view(view);
        let leader = status.nodes[0].report.as_mut().unwrap().health.as_mut().unwrap();
        leader.standby_lags_ms.insert("silent".into(), 61_500);
        leader.retaining_migrations = 2;
        let expected = [
            "degraded: site dr is 61.50 s behind",
            "advice: the keys of 2 migrations are retained for the standby sites",
        ];
        assert_eq!(finding_lines(&check(&status)), expected);
    }

    #[test]
    fn standby_that_the_data_nearly_fills_is_too_small() {
        for field in ["quoris_available_memory", "maxmemory"] {
            let mut status = status_from_view(view_with_standbys());
            let mut shrink = |node: usize| {
                let report = status.nodes[node].report.as_mut().unwrap();
                report.server_info.insert(field.into(), "1000".into());
                finding_lines(&check(&status))
            };
            assert!(shrink(3)[0].contains("127.0.0.1:7006 in site dr is too small"), "{field}");
            assert_eq!(shrink(0), [""; 0], "the leader has the same {field}");
        }
    }

    #[test]
    fn loss_of_the_primary_site_recommends_a_promotion() {
        let mut view = view_with_standbys();
        for (index, member) in view.shards.iter_mut().flat_map(|it| &mut it.members).enumerate() {
            member.id = format!("silent {index}");
        }
        let command = diagnose(&status_from_view(view))[0].command.clone();
        assert_eq!(command.as_deref(), Some("cluster-cli site promote dr 127.0.0.1:7006"));
    }
}
