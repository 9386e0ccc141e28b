//go:build unix

package registry_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
)

// breakDisk makes each access below dir fail, also for root.
func breakDisk(t *testing.T, dir string) (repair func()) {
	must(t, errors.Join(os.Rename(dir, dir+".away"), os.WriteFile(dir, nil, 0o600)))
	return func() { must(t, errors.Join(os.Remove(dir), os.Rename(dir+".away", dir))) }
}

func TestChangesThatNeedNoDisk(t *testing.T) {
	type change = func(*registry.Registry) error
	ofNode := func(on bool) change { return func(r *registry.Registry) error { return r.NodeMaintenance(on, "", "") } }
	ofService := func(on bool) change {
		return func(r *registry.Registry) error { return r.ServiceMaintenance("w1", on, "", "") }
	}
	contents := func(r *registry.Registry) string {
		return fmt.Sprint(slices.Sorted(maps.Keys(r.Services())), slices.Sorted(maps.Keys(r.Checks())))
	}
	for name, row := range map[string]struct {
		before, change change
		want           string
	}{
		"node maintenance on":     {ofNode(false), ofNode(true), "[w1] [_node_maintenance c]"},
		"node maintenance off":    {ofNode(true), ofNode(false), "[w1] [c]"},
		"service maintenance on":  {ofService(false), ofService(true), "[w1] [_service_maintenance:w1 c]"},
		"service maintenance off": {ofService(true), ofService(false), "[w1] [c]"},
		"maintenance off twice":   {ofNode(true), func(r *registry.Registry) error { _ = ofNode(false)(r); return ofNode(false)(r) }, "[w1] [c]"},
		"remove a service":        {ofService(true), func(r *registry.Registry) error { return r.DeregisterService("w1") }, "[] []"},
		"remove a check":          {ofNode(false), func(r *registry.Registry) error { return r.DeregisterCheck("c") }, "[w1] []"},
	} {
		for _, when := range []string{"while it runs", "when it stops"} {
			t.Run(name+", saved "+when, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cfg := registry.Config{DataDir: filepath.Join(t.TempDir(), "data")}
					r := newRegistry(t, cfg)
					stop := start(t, r)
					must(t, r.RegisterService(service("w1", &checks.Definition{ID: "c", TTL: time.Hour}), false))
					must(t, row.before(r))
					repair := breakDisk(t, cfg.DataDir)
					if err := row.change(r); !errors.Is(err, registry.ErrNotSaved) || contents(r) != row.want {
						t.Errorf("got %s, %v; want %s, not saved", contents(r), err, row.want)
					}
					time.Sleep(time.Minute + time.Second)
					repair()
					if when == "when it stops" {
						stop()
					} else {
						defer stop()
						time.Sleep(time.Minute + time.Second)
					}
					if got := contents(newRegistry(t, cfg)); got != row.want {
						t.Errorf("after a restart: got %s, want %s", got, row.want)
					}
				})
			})
		}
	}
}

func TestReloadAndReportsNeedNoDisk(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	r := newRegistry(t, registry.Config{DataDir: dir, Services: []*registry.Service{service("old")}})
	breakDisk(t, dir)
	next, err := r.Prepare([]*registry.Service{service("new")}, []*checks.Definition{{Name: "c", TTL: time.Hour}})
	must(t, err)
	must(t, next.Apply())
	must(t, r.UpdateTTL("c", "warning", ""))
	if c, _ := r.Check("c"); r.HasService("old") || !r.HasService("new") || c.Status != "warning" {
		t.Errorf("got %v, %+v", r.Services(), c)
	}
}

func TestAnUnsavedRemovalLeavesNoServiceWithoutItsChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := registry.Config{DataDir: t.TempDir()}
		r := newRegistry(t, cfg)
		stop := start(t, r)
		must(t, r.RegisterService(service("w1", &checks.Definition{ID: "c", TTL: time.Hour}), false))
		repair := breakDisk(t, filepath.Join(cfg.DataDir, "services"))
		if err := r.DeregisterService("w1"); !errors.Is(err, registry.ErrNotSaved) {
			t.Errorf("got %v, want %v", err, registry.ErrNotSaved)
		}
		stop()
		repair()
		if r = newRegistry(t, cfg); !r.HasService("w1") || len(r.Checks()) != 1 {
			t.Errorf("after a restart: got %v with the checks %v", r.Services(), r.Checks())
		}
	})
}
