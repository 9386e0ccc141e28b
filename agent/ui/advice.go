package ui

import (
	"cmp"
	"strings"

	"lictor/rpc/wire"
)

// problemGuides has, for each kind of problem, the file of the manual that explains it. A section may follow after "#".
var problemGuides = map[wire.ProblemKind]string{
	wire.ProblemNoServer:     "guides/servers.md#add-a-client",
	wire.ProblemUnreachable:  "guides/outages.md",
	wire.ProblemNoLeader:     "guides/quorum.md",
	wire.ProblemCutOff:       "guides/quorum.md",
	wire.ProblemNoMajority:   "guides/quorum.md",
	wire.ProblemNotReady:     slowWritesGuide,
	wire.ProblemStalled:      slowWritesGuide,
	wire.ProblemDisk:         slowWritesGuide,
	wire.ProblemDiskFull:     fullDiskGuide,
	wire.ProblemDiskLow:      fullDiskGuide,
	wire.ProblemSilent:       portsGuide,
	wire.ProblemGossip:       portsGuide,
	wire.ProblemTwoClusters:  "guides/outages.md#there-are-two-clusters",
	wire.ProblemKeptOut:      "guides/lost-server.md#replace-a-server",
	wire.ProblemBehind:       slowWritesGuide,
	wire.ProblemDataDiffers:  "guides/outages.md#servers-have-different-data",
	wire.ProblemEviction:     "guides/stolen-machine.md",
	wire.ProblemConsulCA:     "guides/moving.md#several-datacenters",
	wire.ProblemLost:         "guides/lost-server.md",
	wire.ProblemBackup:       "guides/backups.md",
	wire.ProblemUnprotected:  "guides/access-control.md#give-all-servers-the-same-settings",
	wire.ProblemAudit:        "guides/audit.md#if-the-disk-is-slow-or-full",
	wire.ProblemSlowWrites:   slowWritesGuide,
	wire.ProblemDatacenter:   "guides/datacenters.md",
	wire.ProblemReplication:  "guides/access-control.md#several-datacenters",
	wire.ProblemRefused:      "guides/refusals.md",
	wire.ProblemDisconnected: portsGuide,
	wire.ProblemUnsynced:     "guides/tokens.md#the-node-of-an-agent",
	wire.ProblemToken:        "guides/tokens.md#the-node-of-an-agent",
	wire.ProblemDataDir:      "guides/outages.md",
	wire.ProblemLimit:        "reference/limits.md",
	wire.ProblemCertificate:  "guides/certificates.md",
	wire.ProblemCAExpiry:     "guides/certificates.md#rotate-the-ca",
	wire.ProblemStranded:     "guides/join-tokens.md#join-again",

	wire.ProblemNoSpare:          "guides/lost-server.md",
	wire.ProblemElections:        slowWritesGuide,
	wire.ProblemExpiry:           "guides/certificates.md",
	wire.ProblemRenewal:          "guides/certificates.md#renewal-is-automatic",
	wire.ProblemReload:           "reference/configuration.md",
	wire.ProblemOutsider:         "guides/refusals.md",
	wire.ProblemOverLimit:        "reference/limits.md",
	wire.ProblemBackupsGone:      "guides/backups.md",
	wire.ProblemConsulKey:        "guides/moving.md#after-the-takeover",
	wire.ProblemStolenCA:         "guides/stolen-machine.md#if-it-was-a-server",
	wire.ProblemCrossSignature:   "guides/certificates.md#move-programs-to-the-new-ca",
	wire.ProblemTakeoverDeadline: "guides/moving.md#several-datacenters",
	wire.ProblemJoinToken:        "guides/join-tokens.md#fleets",
	wire.ProblemAbsent:           "guides/maintenance.md#how-long-a-machine-may-be-down",
	wire.ProblemKeyRotation:      "guides/key-rotation.md",
}

const (
	slowWritesGuide = "guides/outages.md#writes-are-slow-or-the-leader-changes-often"
	fullDiskGuide   = "guides/outages.md#writes-fail-with-status-507-a-disk-is-full"
	portsGuide      = "guides/outages.md#agents-are-failed-but-they-are-running"
)

// GuideFor returns the URL of the guide for a kind of problem. A newer server may report a kind that this agent does not know.
func (s pageData) GuideFor(kind wire.ProblemKind) string {
	file, section, _ := strings.Cut(cmp.Or(problemGuides[kind], "guides/outages.md"), "#")
	return strings.TrimSuffix(s.Link("docs", file)+"#"+section, "#")
}
