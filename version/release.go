package version

import (
	"regexp"

	"golang.org/x/mod/semver"
)

// This file reads the versions of other agents, as they stand in gossip tags, in the catalog and in answers of the API.

var leadingRelease = regexp.MustCompile(`^v?(\d+(?:\.\d+){0,2})`)

// Release returns the release number with which a version begins, or "" if there is none. The release of "2.1.0dev:abcd",
// "2.1.0-rc1" and "v2.1.0+ent" is "2.1.0".
func Release(version string) string {
	if m := leadingRelease.FindStringSubmatch(version); m != nil {
		return m[1]
	}
	return ""
}

// Compare compares the releases of two versions, like cmp.Compare. "1.8" equals "1.8.0". A version without a release is the oldest.
func Compare(a, b string) int { return semver.Compare("v"+Release(a), "v"+Release(b)) }
