package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"lictor/agent/telemetry/audit"
	"lictor/agent/telemetry/logs"
)

// audit returns the sinks of the audit log, sorted by name, or nil if that log is off.
func (b *builder) audit() []audit.Sink {
	if b.isSet("audit.sink") && !b.isSet("audit.enabled") {
		b.unprotectedf(`%s has no effect, because "audit.enabled" is not set`, b.keyAt("audit.sink"))
	}
	if !b.boolean("audit.enabled", false) {
		return nil
	}
	if b.boolean("audit.rpc_enabled", false) {
		b.warnf("%s has no effect: the audit log does not record RPCs between agents", b.keyAt("audit.rpc_enabled"))
	}
	sinkNodes := b.tree.get("audit.sink")
	if sinkNodes == nil || len(sinkNodes.keys()) == 0 {
		b.needsf("audit.sink", `%s needs a sink, such as: sink "file" { path = "/var/log/lictor/audit.json" }`, b.keyAt("audit.enabled"))
		return nil
	}
	var sinks []audit.Sink
	nameByPath := map[string]string{}
	for _, name := range slices.Sorted(slices.Values(sinkNodes.keys())) {
		s := b.auditSink(name, sinkNodes.at(name))
		if other, isTaken := nameByPath[filepath.Clean(s.File.Path)]; !isTaken {
			nameByPath[filepath.Clean(s.File.Path)] = name
		} else if s.File.Path != "" {
			b.errorf("%s: the audit sinks %q and %q have the same path; give each its own file", sinkNodes.at(name).place, other, name)
		}
		sinks = append(sinks, s)
	}
	return sinks
}

// auditSink reads the sink n. It cannot use b.str and the like: they split a key at its dots, and the name of a sink may have
// dots.
func (b *builder) auditSink(name string, n *treeNode) audit.Sink {
	value := func(key string) *treeNode { return cmp.Or(n.at(key), &treeNode{place: n.place}) }
	refuse := func(key, text string) {
		b.errorf("%s: key %q %s", value(key).place, fmt.Sprintf("audit.sink.%s.%s", name, key), text)
	}
	s := audit.Sink{Name: name, File: logs.FileOptions{
		Path: value("path").str, Bytes: int(value("rotate_bytes").integer), MaxFiles: int(value("rotate_max_files").integer),
	}}
	s.File.Duration, _ = time.ParseDuration(value("rotate_duration").str) // problems.check reports an invalid value
	if s.File.Duration <= 0 && s.File.Bytes <= 0 {
		s.File.Duration = 24 * time.Hour
	}
	if cmp.Or(value("type").str, "file") != "file" {
		refuse("type", `must be "file"`)
	}
	if cmp.Or(value("format").str, "json") != "json" {
		refuse("format", `must be "json"`)
	}
	if n.at("path") == nil && b.env.isPart {
		b.missing = append(b.missing, fmt.Sprintf("%s: the audit sink %q needs \"path\"", n.place, name))
	} else if _, file := filepath.Split(s.File.Path); file == "" {
		refuse("path", "must be a file path, or /dev/stdout")
	} else if log := b.str("log_file"); log != "" && filepath.Clean(log) == filepath.Clean(s.File.Path) {
		refuse("path", `is the same as "log_file"; give each its own file`)
	}
	switch value("delivery_guarantee").str {
	case "", "best-effort":
	case "enforced":
		s.Enforced = true
	default:
		refuse("delivery_guarantee", `must be "best-effort" or "enforced"`)
	}
	if text := value("mode").str; text != "" {
		mode, err := strconv.ParseUint(text, 8, 9)
		s.Mode = fs.FileMode(mode)
		if err != nil || mode&0o200 == 0 {
			refuse("mode", `must be permissions in quotes that let the owner write, such as "0600"`)
		}
	}
	return s
}

// checkAuditSinks returns an error for each sink that an agent could not open. A missing folder is an error only if the agent
// could not create it.
func checkAuditSinks(c *Config) (errs []error) {
	for _, s := range c.Audit {
		key := "audit.sink." + s.Name + ".path"
		err := logs.CheckRecords(s.File.Path)
		_, folderErr := os.Stat(filepath.Dir(s.File.Path))
		switch {
		case errors.Is(folderErr, fs.ErrNotExist):
			err = c.checkFolder(key, s.File.Path)
		case err != nil:
			err = fmt.Errorf("key %q: %w", key, err)
		}
		if err != nil {
			errs = append(errs, err)
		}
	}
	return errs
}
