//! Scrubbing reports a difference only where a message was falsified, and names only the falsified
//! replica.

use jetwake::command::Report;

use super::{Rule, Scene, Seen, Sight};
use crate::network::Machine;

#[derive(Debug)]
pub(super) struct DifferencesHaveCause;

impl Rule for DifferencesHaveCause {
    const NAME: &str = "scrubbing reports only real differences";
    const SIGHTS: &[Sight] = &[Sight::Reports];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String> {
        let Some((group, Report::Differs { first, last, wrong })) = seen.report() else {
            return Ok(());
        };
        let falsified = |at: usize| scene.disks[at].was_falsified(group, *first, *last);
        let causes: Vec<_> = (0..scene.disks.len()).filter(|at| falsified(*at)).collect();
        let blamed = wrong.iter().all(|peer| causes.iter().any(|at| scene.peers[*at] == *peer));
        if !causes.is_empty() && blamed {
            return Ok(());
        }
        let wrong: Vec<_> = wrong.iter().map(ToString::to_string).collect();
        let wrong = wrong.join(", ");
        Err(format!(
            "{machine} finds {first} to {last} of {group} wrong at {wrong:?}, for no cause"
        ))
    }
}

#[cfg(test)]
mod tests {
    use jetwake::command::Command;
    use jetwake::ids::{PeerId, Sequence};

    use super::*;
    use crate::checkers::stage::{GROUP, Stage};

    #[test]
    fn a_difference_without_a_falsified_message_has_no_cause() {
        let (first, last) = (Sequence::new(4), Sequence::new(5));
        let report = Report::Differs { first, last, wrong: vec![PeerId::from_name("n2")] };
        let command = Command::Report { group: Some(GROUP), report };
        let found = Stage::new().commanded(&mut DifferencesHaveCause, 0, &command);
        assert!(found.expect_err("nothing was changed").contains("for no cause"));
    }
}
