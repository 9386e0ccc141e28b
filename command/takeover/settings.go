package takeover

import (
	"context"
	"io"
	"slices"
	"strings"

	"lictor/agent/server/snapshots/archive"
	"lictor/command/cli"
	"lictor/command/takeover/rehearsal"
	"lictor/internal/text/plural"
)

// This file checks, before a takeover begins, whether Lictor would treat settings of Consul's agents differently. A difference
// that programs would notice stops the takeover, unless the operator accepts it with -accept.

// checkCluster compares the settings of Consul's agents with what Lictor would do. It returns the exit status, or 0 to go on.
func (t *takeover) checkCluster(ctx context.Context) int {
	report, err := rehearsal.CompareSettings(ctx, rehearsal.API(t.c.RawAPI()), t.options)
	if ctx.Err() != nil {
		return t.reportStop(ctx.Err())
	}
	if err != nil {
		return t.in.Fail("Error getting the agents' settings: %s", t.explain(err))
	}
	if slices.ContainsFunc(report.Settings, func(s rehearsal.Setting) bool { return s.Key == "auto_config.enabled" }) {
		t.usesAutoConfig = true
	}
	return t.conclude(report)
}

// checkFile is "takeover -check". It returns the exit status.
func (t *takeover) checkFile(snapshot io.Reader) int {
	a, err := archive.Open(snapshot, "", archive.AnySize)
	if err != nil {
		return t.in.Fail("Error reading the snapshot: %s", err)
	}
	defer a.Close()
	found, status := t.examine(a)
	if status != 0 {
		return status
	}
	report := &rehearsal.Report{}
	if cfg := t.options.Servers; cfg != nil { // the configuration that the servers will have with Lictor is known
		for _, d := range slices.Concat(cfg.DifferencesFrom(found.Release), cfg.ChangesFrom(found.Release)) {
			// Report only the differences that programs would notice. The others depend on the defaults of the Consul release.
			if d.Stops() {
				stops := !slices.Contains(t.options.Accept, d.Key)
				report.Settings = append(report.Settings, rehearsal.Setting{Key: d.Key, Effect: d.Effect, Advice: d.Advice, Stops: stops})
			}
		}
	} else if found.ACLs {
		t.say("Each server also needs acl.default_policy in its configuration. To check that, use -config-dir.")
	}
	return t.conclude(report)
}

// conclude prints what differs in the settings, and returns the exit status.
func (t *takeover) conclude(report *rehearsal.Report) int {
	t.tellSettings(report)
	if report.SettingsStop() {
		t.say("Nothing was changed.")
		return 2
	}
	t.say("Lictor supports everything in this cluster.")
	return 0
}

// tellSettings prints what was not compared, and the settings that differ. Those that stop a takeover come last.
func (t *takeover) tellSettings(report *rehearsal.Report) {
	for _, what := range report.NotAsked {
		t.say("Not compared: %s.", cli.Escape(what))
	}
	var harmlessKeys, stoppingKeys []string
	for _, s := range report.Settings {
		if s.Stops {
			stoppingKeys = append(stoppingKeys, s.Key)
		} else {
			harmlessKeys = append(harmlessKeys, s.Key)
		}
	}
	if len(harmlessKeys) > 0 {
		t.say("Lictor differs from these agents in %s. This does not block the takeover: see docs/reference/differences.md.",
			plural.List(sortedSet(harmlessKeys)))
	}
	if len(stoppingKeys) > 0 {
		t.tellStopping(report, stoppingKeys)
	}
	if len(stoppingKeys) > 0 || len(t.options.Accept) > 0 {
		t.say("-accept applies only to this command: a server may refuse to start on Consul's data while its own files contain such a setting.")
	}
}

// tellStopping prints the settings that stop a takeover, whose keys are in stoppingKeys.
func (t *takeover) tellStopping(report *rehearsal.Report, stoppingKeys []string) {
	t.say("Programs would notice these differences:")
	for _, s := range report.Settings {
		if !s.Stops {
			continue
		}
		where := ""
		if len(s.Agents) > 0 {
			where = "On " + t.in.Env.Terminal().SomeOf(s.Agents) + ": "
		}
		t.say("  %s%s.\n    %s", where, cli.Escape(s.Effect), cli.Escape(s.Advice))
	}
	if slices.ContainsFunc(report.Settings, func(s rehearsal.Setting) bool { return s.Stops && s.FilesUnread }) {
		t.say("Consul does not report what its files contain. If the line is already there, pass the servers' files with " +
			"-config-dir, or run this command as root on the agent's machine.")
	}
	t.say("To continue anyway: -accept=%s", strings.Join(sortedSet(stoppingKeys), ","))
}

func sortedSet(words []string) []string { return slices.Compact(slices.Sorted(slices.Values(words))) }
