//! A member whose disk does not record it as intact grants no vote and acknowledges no record.

use jetwake::command::Command;

use super::{Rule, Scene, Seen, Sight};
use crate::network::Machine;
use crate::records;

#[derive(Debug)]
pub(super) struct ImpairedAreSilent;

impl Rule for ImpairedAreSilent {
    const NAME: &str = "impaired members neither vote nor acknowledge";
    const SIGHTS: &[Sight] = &[Sight::Answers];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String> {
        let Seen::Commanded(Command::Send { subject, payload, .. }) = seen else {
            return Ok(());
        };
        let (group, what) = if let Some(group) = scene.inboxes.of_entries(subject)
            && let Some(response) = records::append_response(payload).filter(|it| it.success)
        {
            (group, format!("acknowledges {}", response.index))
        } else if let Some((group, candidate)) = scene.inboxes.of_votes(subject)
            && records::vote_response(payload).is_some_and(|it| it.granted)
        {
            (group, format!("votes for {candidate}"))
        } else {
            return Ok(());
        };
        if scene.disks[machine.0].says_whole(group) {
            Ok(())
        } else {
            Err(format!("{machine} {what} in {group}, but is impaired"))
        }
    }
}

#[cfg(test)]
mod tests {
    use jetwake::command::LogChange;
    use jetwake::event::{Impairment, Loss, RecoveryStatus};

    use super::super::stage::{Stage, append_response, record, send_record, write};
    use super::*;

    #[test]
    fn an_acknowledgement_of_an_impaired_member_is_found() {
        let mut stage = Stage::new();
        stage.send(0, &send_record(&record(1, 0, 0, b"one"), "$NRG.R.zero"));
        let ack = append_response(1, 0, true, "$NRG.R.zero");
        assert_eq!(stage.commanded(&mut ImpairedAreSilent, 1, &ack), Ok(()));
        stage.write(1, &write(LogChange::Standing(RecoveryStatus::Whole)));
        assert_eq!(stage.commanded(&mut ImpairedAreSilent, 1, &ack), Ok(()));
        let impairment = Impairment { lost: Loss::Votes, found: Vec::new() };
        stage.write(1, &write(LogChange::Standing(RecoveryStatus::Impaired(impairment))));
        assert!(stage.commanded(&mut ImpairedAreSilent, 1, &ack).is_err());
    }
}
