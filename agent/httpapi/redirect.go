package httpapi

import (
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"lictor/agent/httpapi/handler"
)

// This file redirects clients to the route that they mean. Clients build URLs from parts, and so write /v1/kv?keys,
// //v1/status/leader or /v1/kv//app. Consul redirects such paths. A key that really has two slashes in a row is written with %2F.

// meantPath returns the cleaned path of u, if that differs from u and this agent serves it. Otherwise it returns nil.
//
// Unlike Consul, it does not resolve "..": an untrusted name must not lead a program to another key or route.
func (a *API) meantPath(u *url.URL) *url.URL {
	if !strings.Contains(u.Path, "//") && !strings.Contains(u.Path, "/.") && a.router.find(u.Path) != nil {
		return nil // the usual case: the path is clean, and has a route
	}
	written := u.EscapedPath()
	parts := strings.Split(written, "/")
	if slices.Contains(strings.Split(u.Path, "/"), "..") || a.endsInRegisteredID(u.Path) {
		return nil
	}
	clean := "/" + strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" || part == "." }), "/")
	if strings.HasSuffix(written, "/") && clean != "/" {
		clean += "/"
	}
	target, err := url.Parse(clean)
	if err != nil {
		return nil
	}
	lacksFinalSlash := a.router.prefix[target.Path+"/"] != nil || target.Path+"/" == debugPath
	if a.router.find(target.Path) == nil && lacksFinalSlash {
		target = &url.URL{Path: target.Path + "/"}
	}
	served := a.router.find(target.Path) != nil || a.isProfile(target.Path)
	if !served || target.Path == u.Path {
		return nil
	}
	return target
}

// leavesFirstFolder reports whether ".." leads out of the first part of a path. nginx chooses its rules by the resolved path, but forwards the
// written one. So /v1/kv/../../ui/ would pass a proxy that permits only the pages.
func leavesFirstFolder(written string) bool {
	if !strings.Contains(written, "/..") {
		return false
	}
	_, rest, _ := strings.Cut(strings.TrimLeft(written, "/"), "/")
	return strings.HasPrefix(path.Clean("./"+rest)+"/", "../")
}

// endsInRegisteredID reports whether a path ends in the ID of a service or a check of this agent. Such a path must not be cleaned,
// because IDs such as /app/web and http://web would lose slashes.
func (a *API) endsInRegisteredID(path string) bool {
	row := a.router.find(path)
	if row == nil || !strings.HasPrefix(path, "/v1/agent/") {
		return false
	}
	id, registry := strings.TrimPrefix(path, row.path), a.cfg.Backend.Registry()
	_, service := registry.Service(id)
	_, check := registry.Check(id)
	return service || check
}

// redirect leads the client to another path, with the same parameters.
func (a *API) redirect(w http.ResponseWriter, r *http.Request, target *url.URL) error {
	if err := a.refuseBlocked(target.Path); err != nil {
		return err
	}
	// In /v1/kv/$FOLDER/?recurse, an empty variable must not delete everything.
	endsWith := func(end string) bool { return strings.HasSuffix(r.URL.EscapedPath(), end) }
	if r.Method == http.MethodDelete && slices.ContainsFunc([]string{"//", "/.", "/./"}, endsWith) {
		return handler.Errorf(http.StatusBadRequest,
			`The last part of the path is empty or ".". To delete a key with such a name, write its slashes as %%2F`)
	}
	code := http.StatusMovedPermanently
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		code = http.StatusTemporaryRedirect // after 301, many clients drop the method or the body, and report success
	}
	target.RawQuery = r.URL.RawQuery
	w.Header().Set("Location", target.String())
	handler.WriteText(w, code, "Repeat the request with the path "+target.EscapedPath()+"\n")
	return nil
}
