// Package version says which Lictor this is. A release sets the variables with
// the linker. Other builds, such as those of go install, take version, revision
// and date from what the Go toolchain recorded of the repository.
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

// inDevelopment is the Prerelease of a build that is no release.
const inDevelopment = "dev"

// Level is the release of Consul whose API and protocols this program speaks. Programs
// that ask an agent for its version get it, and so do other agents: they use an agent,
// or a feature, only from a certain release on.
//
// It stays below 2.1.0. A leader of Consul turns a feature gate on when all servers have the release
// that the gate needs, the first of which is 2.1.0, and this program has none of those features.
const Level = "2.0.0"

// The versions of the gossip protocol that agents speak.
const (
	ProtocolDefault = 2
	ProtocolMin     = 2
	ProtocolMax     = 3
)

// unknownDate is printed where nobody recorded when this was built.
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
	i.Version, i.Prerelease = release(recorded().Main.Version)
	return fill(i, recorded().Settings)
})

// recorded returns what the toolchain recorded of this build.
var recorded = sync.OnceValue(func() *debug.BuildInfo {
	if bi, ok := debug.ReadBuildInfo(); ok {
		return bi
	}
	return &debug.BuildInfo{}
})

// release returns the version of this build. tag is that of the module. It counts
// if the linker set no release, and if the tag is exactly for what was built.
func release(tag string) (version, prerelease string) {
	if Prerelease != inDevelopment || !semver.IsValid(tag) || semver.Build(tag) != "" || module.IsPseudoVersion(tag) {
		return Version, Prerelease
	}
	version, prerelease, _ = strings.Cut(strings.TrimPrefix(tag, "v"), "-")
	return version, prerelease
}

// fill completes i from the toolchain's record. What the linker set wins.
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
	version, prerelease := release(recorded().Main.Version)
	if prerelease == "" {
		return version
	}
	return version + "-" + prerelease
}

// tagMark is what stands before the version of Lictor in a build tag. It is a variable because tests build a
// program with -ldflags "-X lictor/version.tagMark=", whose servers look like Consul's.
var tagMark = "lictor-"

// Tag is the build as gossip tags carry it: "2.0.0:lictor-0.1.0". Consul's agents
// read what is before the colon.
func Tag() string { return Level + ":" + tagMark + String() }

// OfMember returns the version of Lictor that a member runs, given its build tag. It is
// "" for every other program. Lictor up to 0.1.0 announced "<version>:<revision>"; no
// Consul of a version that low can be in a cluster with it.
func OfMember(tag string) string {
	level, build, _ := strings.Cut(tag, ":")
	if v, ok := strings.CutPrefix(build, tagMark); ok {
		return v
	}
	if strings.HasPrefix(level, "0.1.") {
		return level
	}
	return ""
}

// MemberBuild is a member's build tag as people read it: "lictor-0.1.0", or for another
// program its version alone.
func MemberBuild(tag string) string {
	if v := OfMember(tag); v != "" {
		return tagMark + v
	}
	level, _, _ := strings.Cut(tag, ":")
	return level
}
