package ui

import (
	"net/url"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// This file translates the URLs of Consul's web pages, which people have in alerts and wikis. They have the form
// DATACENTER/SECTION/..., as in dc1/services/web/instances. Every result comes from UI.pageURL, which escapes a name, and
// puts it only after the name of a page. So no URL can redirect to another site.

// fromConsul returns the URL of the page that matches the requested URL, or "" if that is not a URL of Consul's pages.
func (u *UI) fromConsul(v *visit) string {
	parts := strings.Split(strings.TrimPrefix(v.r.URL.EscapedPath(), u.cfg.Path), "/")
	for i, part := range parts {
		parts[i], _ = url.PathUnescape(part) // EscapedPath returns only valid escapes
	}
	isPartitionOrNamespace := func(part string) bool { return part == "_default" || part == "~default" }
	for len(parts) > 1 && isPartitionOrNamespace(parts[0]) {
		parts = parts[1:]
	}
	part := func(i int) string {
		if i < len(parts) {
			return parts[i]
		}
		return ""
	}
	dc, section, name := wire.Fold(part(0)), part(1), part(2)
	if dc == "" || dc == "v1" { // a program that mistakes the UI's address for the API's must get an error
		return ""
	}
	switch section {
	case "": // the URL has only one part, which is a datacenter or "settings"
		hasOnePart := len(parts) <= 2 // a trailing slash adds an empty part
		isDatacenter := hasOnePart && (dc == u.cfg.Datacenter || slices.Contains(v.datacenterList().names, dc))
		if isDatacenter {
			return u.pageURL("", "", dc)
		}
		if dc == "settings" { // where Consul asks for the token
			return u.pageURL("access", "", "")
		}
	case "overview":
		return u.pageURL("cluster", "", dc)
	case "services", "nodes":
		query := consulSearch(v.r.URL.Query())
		if name != "" {
			query = url.Values{}
		}
		if section == "services" && part(3) == "instances" && part(5) != "" { // DC/services/NAME/instances/NODE/ID
			query = url.Values{"node": {part(4)}, "instance": {part(5)}}
		}
		return withQuery(u.pageURL(section, name, dc), query)
	case "kv":
		return u.pageURL("keys", consulKey(parts[2:]), dc)
	case "acls":
		switch id := part(3); {
		case !aclKind(name).isKnown(): // drop the rest, which may be the secret of a legacy token
			return u.pageURL("access", "", dc)
		case id == "":
			return u.pageURL("access", name, dc)
		case id == "create":
			return u.pageURL("access", name, dc, "new")
		default:
			return u.pageURL("access", name+"/"+id, dc)
		}
	case "intentions", "peers", "namespaces", "partitions", "routing-config": // Lictor has no such pages, so go to the front page
		return u.pageURL("", "", dc)
	}
	return ""
}

// consulKey returns the key or the folder that the parts of a path after "kv" name. Only KEY/edit names a key.
func consulKey(parts []string) string {
	if len(parts) == 0 {
		return ""
	}
	before, last := parts[:len(parts)-1], parts[len(parts)-1]
	if last == "edit" && len(before) > 0 {
		return strings.Join(before, "/")
	}
	if last == "create" { // in Lictor, the form for a new key is on the page of its folder
		parts = before
	}
	folder := strings.Join(parts, "/")
	if folder == "" {
		return ""
	}
	return strings.TrimSuffix(folder, "/") + "/"
}

// consulSearch translates the search parameters of a list. It drops all other parameters, because Consul also accepts a token there.
func consulSearch(consul url.Values) url.Values {
	query := url.Values{}
	if text := consul.Get("filter"); text != "" {
		query.Set("q", text)
	}
	if class := stateClasses[consul.Get("status")]; class != "" {
		query.Set("status", class)
	}
	return query
}

// withQuery adds parameters to an address.
func withQuery(address string, query url.Values) string {
	switch {
	case len(query) == 0:
		return address
	case strings.Contains(address, "?"):
		return address + "&" + query.Encode()
	}
	return address + "?" + query.Encode()
}
