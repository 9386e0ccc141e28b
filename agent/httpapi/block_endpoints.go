package httpapi

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"lictor/internal/text/spelling"
)

// consulOnlyRoutes are routes of Consul that this agent lacks, and that look like a misspelling of one of this agent's routes.
var consulOnlyRoutes = routePaths{"/v1/acl/rules/translate/", "/v1/operator/feature/"}

// CheckBlocked compares the entries of http_config.block_endpoints with the routes. An entry blocks every path that begins with it.
// pagesPath is the path of the web pages, or "".
//
// A near miss is an entry that almost names a route, for example with a typo. If it blocks nothing and that route stays open, it is an
// error, because the operator believes that the route is closed. Any other entry without a route gives a warning: it may name a route
// that only Consul has.
func CheckBlocked(entries []string, pagesPath string) (warnings []string, err error) {
	if len(entries) == 0 {
		return nil, nil
	}
	routes := routePaths{debugPath}
	for _, r := range new(API).table() {
		routes = append(routes, r.path)
	}
	var errs []error
	for _, entry := range entries {
		const key = `key "http_config.block_endpoints"`
		blocksPages := len(pagesPath) > 1 && routePaths{pagesPath}.blockedBy(entry)
		intended := routes.intendedRoute(entry) // the route that the operator has probably meant; "" if entry is no near miss
		blocksIntended := func(other string) bool { return strings.HasPrefix(intended, other) }
		leavesOpen := intended != "" && !slices.ContainsFunc(entries, blocksIntended)
		isBelowEntry := func(route string) bool { return strings.HasPrefix(route, entry) }
		switch {
		case blocksPages: // the entry has an effect
		case leavesOpen && slices.ContainsFunc(routes, isBelowEntry): // such as /v1/snapshot/, which blocks /v1/snapshot/backups
			warnings = append(warnings, fmt.Sprintf("%s: %.128q blocks only the paths below it, and leaves %.128q open", key, entry, intended))
		case leavesOpen && !consulOnlyRoutes.blockedBy(entry): // such as /v1/snapshto
			errs = append(errs, fmt.Errorf("%s: %.128q does not block %.128q (did you mean that?)", key, entry, intended))
		case routes.blockedBy(entry), pagesPath == "/": // the entry blocks a route, or it may be the path of a web page
		default:
			warnings = append(warnings, fmt.Sprintf("%s: %.128q has no effect, because this agent has no such path", key, entry))
		}
	}
	return warnings, errors.Join(errs...)
}

// routePaths has the paths of routes. A path that ends in a slash is followed by the name of an object.
type routePaths []string

// blockedBy reports whether a request to one of the routes can begin with entry.
func (routes routePaths) blockedBy(entry string) bool {
	return slices.ContainsFunc(routes, func(route string) bool {
		namesObject := strings.HasSuffix(route, "/") && strings.HasPrefix(entry, route)
		return namesObject || strings.HasPrefix(route, entry)
	})
}

// intendedRoute returns the path of which entry is a near miss, or "" if entry is right or is far from every route.
func (routes routePaths) intendedRoute(entry string) string {
	// With a slash at its end, /v1/snapshot/ leaves /v1/snapshot open.
	if bare := strings.TrimSuffix(entry, "/"); slices.Contains(routes, bare) && !slices.Contains(routes, entry) {
		return bare
	}
	if routes.blockedBy(entry) {
		return ""
	}
	// Try three corrections: lower case without extra slashes, a missing /v1, and a misspelled part.
	clean := path.Clean(strings.ToLower(entry))
	for _, candidate := range []string{clean, "/v1" + clean, routes.respelled(clean)} {
		if candidate != "" && routes.blockedBy(candidate) {
			return candidate
		}
	}
	return ""
}

// respelled replaces the first part of entry that no route has by the most similar one. It returns "" if none is similar.
func (routes routePaths) respelled(entry string) string {
	parts := strings.Split(entry, "/")
	for i := 1; i < len(parts); i++ {
		before := strings.Join(parts[:i], "/") + "/"
		var known []string
		for _, route := range routes {
			if rest, ok := strings.CutPrefix(route, before); ok {
				part, _, _ := strings.Cut(rest, "/")
				known = append(known, part)
			}
		}
		if slices.Contains(known, parts[i]) {
			continue
		}
		isAnotherAPI := len(parts) == 2 // such as /v2
		parts[i] = spelling.Nearest(parts[i], known)
		if parts[i] == "" || isAnotherAPI {
			return ""
		}
		return strings.Join(parts, "/")
	}
	return ""
}
