package config

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
)

// ServiceFiles reads the services in files and folders as an agent does, for a command that registers them. It ignores
// the other settings in the files. Faults (the mistakes with which an agent would still start) and unknown keys are errors
// here, and so is a file without a service. Errors and warnings do not contain values that may be secret.
func ServiceFiles(paths []string) (services []*registry.Service, warnings []string, err error) {
	b := readServices(paths, func(*treeNode) {})
	services = b.services(Health{EnableLocalScripts: true}, nil) // the agent decides whether script checks are allowed
	b.warnOfSharedIDs(services, nil)
	return services, b.found.texts(warning), b.refusals()
}

// ServiceIDs is like ServiceFiles, but reads only the IDs, so that a service can be deregistered even if its definition
// is invalid.
func ServiceIDs(paths []string) (ids []string, err error) {
	b := readServices(paths, func(service *treeNode) { service.keepOnly("id", "name") })
	b.filterItems("services", func(n *treeNode) error {
		id := cmp.Or(n.stringAt("id"), n.stringAt("name"))
		if id == "" {
			return errors.New("Missing service name")
		}
		ids = append(ids, checks.UsableServiceID(id))
		return nil
	})
	return ids, b.refusals()
}

// readServices returns a builder that has the services of the files. It calls trim on each service before it checks the
// keys.
func readServices(paths []string, trim func(service *treeNode)) *builder {
	b := &builder{problems: &problems{forRegistration: true}, tree: newObject(place{})}
	for _, path := range paths {
		for _, src := range b.readPath(path, "", localConfig{}) {
			top, err := b.parse(src.path, src.format, src.data)
			if top == nil && err == nil {
				err = fmt.Errorf("%s: the file is empty", src.path)
			}
			if err != nil {
				b.errorf("%w", err)
				continue
			}
			for _, key := range top.keys() {
				if slices.Contains([]string{"check", "checks"}, strings.ToLower(key)) {
					b.warnf("%s: a check outside a service is not registered; move it into its service", top.at(key).place)
				}
			}
			top.keepOnly("service", "services")
			found := false
			for _, n := range top.parts().obj {
				isSingle := n.kind != listNode && n.kind != nullNode
				found = found || len(n.list()) > 0 || isSingle
				// n is one service, or a list of services.
				for _, service := range append([]*treeNode{n}, n.list()...) {
					trim(service)
				}
			}
			if !found {
				b.errorf("%s: the file defines no service", src.path)
			}
			b.checkObject(schema(), top, "", acceptNoEffect) // the API accepts the keys of the service mesh
			b.renameKeys(top)
			merge(schema(), b.tree, top)
		}
	}
	return b
}

// flagAdvice returns advice that names a flag of the agent, or "" for a command that reads service files.
func (p *problems) flagAdvice(advice string) string {
	if p.forRegistration {
		return ""
	}
	return advice
}

// keepOnly removes all other keys from an object.
func (n *treeNode) keepOnly(keys ...string) {
	n.removeIf(func(key string) bool { return !slices.Contains(keys, strings.ToLower(key)) })
}

// refusals returns the errors and the faults as one error, because a registration refuses both.
func (p *problems) refusals() error {
	return errors.Join(p.found.joined(fatal), p.found.joined(fault))
}
