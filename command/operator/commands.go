// Package operator has the commands that watch over the servers and manage them: health, Raft, Autopilot, network areas, usage
// and snapshots.
package operator

import "lictor/command/cli"

// Commands returns the commands of this package.
func Commands() []*cli.Command {
	return []*cli.Command{
		healthCommand, usageInstancesCommand,
		raftListPeersCommand, raftRemovePeerCommand, raftTransferLeaderCommand,
		autopilotGetConfigCommand, autopilotSetConfigCommand, autopilotStateCommand,
		areaCreateCommand, areaDeleteCommand, areaJoinCommand, areaListCommand, areaMembersCommand, areaUpdateCommand,
		snapshotSaveCommand, snapshotListCommand, snapshotRestoreCommand,
		snapshotInspectCommand, snapshotDecodeCommand, snapshotCAKeyCommand,
	}
}
