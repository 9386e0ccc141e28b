// Package version reports the version of this program. A release build sets the variables with the linker. Other builds,
// such as those of go install, take the version, the revision and the date from the build information of the Go toolchain.
package version

import (
	"runtime/debug"
	"strings"
	"sync"

	"golang.org/x/mod/module"
	"golang.org/x/mod/semver"
)

// Set with -ldflags "-X lictor/version.Version=...". Read them through the
// functions of this package, which also know what the toolchain recorded.
var (
	Version    = "0.1.0"
	Prerelease = inDevelopment
	Revision   = ""
	BuildDate  = "" // RFC 3339
)

// inDevelopment is the Prerelease of a build that is not a release.
const inDevelopment = "dev"

// Level is the compatibility level: the version of Consul whose API and protocols this program speaks. An agent reports Level
// as its version to programs and to other agents, because they require a minimum release before they use an agent or a feature.
//
// Level must stay below 2.1.0. A Consul leader turns a feature gate on when all servers have the release that the gate
// needs. The first gate needs 2.1.0, and this program has none of the gated features.
const Level = "2.0.0"

// The versions of the gossip protocol that agents speak.
const (
	ProtocolDefault = 2
	ProtocolMin     = 2
	ProtocolMax     = 3
)

// unknownDate is the build date of a build that has recorded none.
const unknownDate = "1970-01-01T00:00:01Z"

// Info is everything known of this build.
type Info struct {
	Version    string
	Prerelease string
	Revision   string // "" where not known; ends in "-dirty" for a changed checkout
	BuildDate  string // RFC 3339
}

// Get returns what is known of this build.
func Get() Info { return get() }

var get = sync.OnceValue(func() Info {
	i := Info{Revision: Revision, BuildDate: BuildDate}
	i.Version, i.Prerelease = release(buildInfo().Main.Version)
	return fill(i, buildInfo().Settings)
})

// buildInfo returns what the toolchain recorded of this build.
var buildInfo = sync.OnceValue(func() *debug.BuildInfo {
	if bi, ok := debug.ReadBuildInfo(); ok {
		return bi
	}
	return &debug.BuildInfo{}
})

// release returns the version of this build. moduleVersion is the version that the toolchain has recorded for the main module.
// It is used only if the linker has set no release, and if the build is of a commit with a Git tag, without local changes.
func release(moduleVersion string) (version, prerelease string) {
	setByLinker := Prerelease != inDevelopment
	// The toolchain appends +dirty for local changes, and records a pseudo-version for a commit without a Git tag.
	isTaggedCommit := semver.IsValid(moduleVersion) && semver.Build(moduleVersion) == "" && !module.IsPseudoVersion(moduleVersion)
	if setByLinker || !isTaggedCommit {
		return Version, Prerelease
	}
	version, prerelease, _ = strings.Cut(strings.TrimPrefix(moduleVersion, "v"), "-")
	return version, prerelease
}

// fill completes i from the toolchain's build settings. Values that the linker has set take precedence.
func fill(i Info, settings []debug.BuildSetting) Info {
	var revision, date string
	dirty := false
	for _, s := range settings {
		switch s.Key {
		case "vcs.revision":
			revision = s.Value
		case "vcs.time":
			date = s.Value
		case "vcs.modified":
			dirty = s.Value == "true"
		}
	}
	if i.Revision == "" && revision != "" {
		i.Revision = revision
		if dirty {
			i.Revision += "-dirty"
		}
	}
	if i.BuildDate == "" {
		i.BuildDate = date
	}
	if i.BuildDate == "" {
		i.BuildDate = unknownDate
	}
	return i
}

// String returns the version as people write it: "0.1.0" or "0.1.0-dev".
func String() string {
	version, prerelease := release(buildInfo().Main.Version)
	if prerelease == "" {
		return version
	}
	return version + "-" + prerelease
}

// The rest of this file is about gossip tags, the key-value pairs that each agent announces to the others. The gossip tag
// "build" has the version of the agent.

// tagMark precedes the version of Lictor in the gossip tag "build". It is a variable because tests build a program with
// -ldflags "-X lictor/version.tagMark=", whose servers look like Consul's.
var tagMark = "lictor-"

// Tag returns the value of the gossip tag "build", such as "2.0.0:lictor-0.1.0". Consul's agents read the part before the colon.
func Tag() string { return Level + ":" + tagMark + String() }

// OfMember returns the version of Lictor that a member runs, given its gossip tag "build". It returns "" for every other
// program. Lictor up to 0.1.0 announces "<version>:<revision>". That is unambiguous, because no Consul with such a low
// version can be in a cluster with Lictor.
func OfMember(buildTag string) string {
	level, build, _ := strings.Cut(buildTag, ":")
	if v, ok := strings.CutPrefix(build, tagMark); ok {
		return v
	}
	if strings.HasPrefix(level, "0.1.") {
		return level
	}
	return ""
}

// MemberBuild returns a member's gossip tag "build" for display: "lictor-0.1.0", or the bare version of another program.
func MemberBuild(buildTag string) string {
	if v := OfMember(buildTag); v != "" {
		return tagMark + v
	}
	level, _, _ := strings.Cut(buildTag, ":")
	return level
}
