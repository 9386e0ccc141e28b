package agent

import (
	"math"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"

	"lictor/version"
)

// Stats returns the values that "lictor info" shows, by group and name. They include
// fingerprints of gossip keys, but never the keys themselves.
func (a *Agent) Stats() map[string]map[string]string {
	stats := map[string]map[string]string{
		"agent": a.registry.Stats(),
		"build": {
			"lictor":           version.String(),
			"prerelease":       "",
			"revision":         version.Get().Revision,
			"version":          version.Level,
			"version_metadata": "",
		},
		"runtime": {
			"arch":       runtime.GOARCH,
			"cpu_count":  strconv.Itoa(runtime.NumCPU()),
			"goroutines": strconv.Itoa(runtime.NumGoroutine()),
			"max_procs":  strconv.Itoa(runtime.GOMAXPROCS(0)),
			"os":         runtime.GOOS,
			"version":    runtime.Version(),
		},
		"serf_lan":   a.lan.Stats(),
		"encryption": a.encryptionParts().Stats(),
		"acl":        a.aclStats(),
	}
	if limit := debug.SetMemoryLimit(-1); limit < math.MaxInt64 { // -1 only reads the limit
		stats["runtime"]["memory_limit"] = strconv.FormatInt(limit, 10)
	}
	a.reports.AddStats(stats)
	stats["consul"]["acl"] = "disabled"
	if a.cfg.Load().ACL.Enabled {
		stats["consul"]["acl"] = "enabled"
	}
	if a.wan != nil {
		stats["serf_wan"] = a.wan.Stats()
	}
	return stats
}

// aclStats returns the section "acl" of the info command.
func (a *Agent) aclStats() map[string]string {
	c := a.cfg.Load().ACL
	if !c.Enabled {
		return map[string]string{"enabled": "false"}
	}
	stats := map[string]string{"enabled": "true", "mode": c.Mode,
		"default_policy": a.AccessControl().DefaultPolicy, "down_policy": c.DownPolicy}
	a.access.Checker.AddStats(stats)
	if items := a.registry.DeadTokens(); len(items) > 0 {
		stats["registrations_with_unknown_tokens"] = strings.Join(items, ", ")
	}
	return stats
}
