package authority_test

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
)

// keyStates are the places in which a server can have the key of a CA. Each function returns such a server and the CA. dir may be "".
var keyStates = []struct {
	name           string
	create         func(t *testing.T, dir string) (*authority.Authority, *wire.CARoot)
	has, isCurrent bool // isCurrent is the state after MakeCurrent
}{
	{"current", func(t *testing.T, dir string) (*authority.Authority, *wire.CARoot) {
		a := authority.New(dir, "")
		return a, root(t, a)
	}, true, true},
	{"prepared", func(t *testing.T, dir string) (*authority.Authority, *wire.CARoot) {
		a := authority.New(dir, "")
		next, err := a.PrepareSuccessor(root(t, a))
		if err != nil {
			t.Fatal(err)
		}
		return a, next
	}, true, true},
	{"configured, as the first CA", func(t *testing.T, dir string) (*authority.Authority, *wire.CARoot) {
		ca := operatorsCA(t, "", 0)
		a := authority.NewWith(dir, authority.Options{Cert: ca.Cert, Key: ca.Key})
		return a, a.Configured()
	}, true, true},
	{"configured, beside another CA", func(t *testing.T, dir string) (*authority.Authority, *wire.CARoot) {
		ca := operatorsCA(t, "", 0)
		a := authority.NewWith(dir, authority.Options{Cert: ca.Cert, Key: ca.Key})
		if err := a.Install(otherKey(t).pem); err != nil {
			t.Fatal(err)
		}
		return a, a.Configured()
	}, true, false},
	{"in Consul's state", func(t *testing.T, dir string) (*authority.Authority, *wire.CARoot) {
		a, consuls := authority.New(dir, ""), otherKey(t)
		a.SetConsulCALookup(func(id string) string { return map[string]string{consuls.ID: string(consuls.pem)}[id] })
		return a, consuls.CARoot
	}, true, false},
	{"unknown", func(t *testing.T, dir string) (*authority.Authority, *wire.CARoot) {
		return authority.New(dir, ""), otherKey(t).CARoot
	}, false, false},
}

type exportedCA struct {
	*wire.CARoot
	pem []byte
}

func otherKey(t *testing.T) exportedCA {
	other := authority.New("", "")
	r := root(t, other)
	caPEM, err := other.Export(r.ID)
	if err != nil {
		t.Fatal(err)
	}
	return exportedCA{r, caPEM}
}

// currentID returns the ID of the current CA, or "".
func currentID(a *authority.Authority) string {
	if current, err := a.Current(); err == nil {
		return current.ID
	}
	return ""
}

// keyFiles returns the content of the key files, by name.
func keyFiles(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	for _, file := range authority.KeyFiles(dir) {
		content, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		files[filepath.Base(file)] = string(content)
	}
	return files
}

func TestQuestionsChangeNothing(t *testing.T) {
	t.Parallel()
	questions := map[string]func(*authority.Authority, *wire.CARoot){
		"Has":          func(a *authority.Authority, r *wire.CARoot) { a.Has(r.ID) },
		"IsConfigured": func(a *authority.Authority, r *wire.CARoot) { a.IsConfigured(r) },
		"SigningCert":  func(a *authority.Authority, r *wire.CARoot) { _, _ = a.SigningCert(r) },
		"Configured":   func(a *authority.Authority, _ *wire.CARoot) { a.Configured() },
		"Current":      func(a *authority.Authority, _ *wire.CARoot) { _, _ = a.Current() },
	}
	for _, state := range keyStates {
		for name, ask := range questions {
			for _, dir := range []string{"", t.TempDir()} {
				a, ca := state.create(t, dir)
				current, files := currentID(a), keyFiles(t, dir)
				ask(a, ca)
				if currentID(a) != current || !maps.Equal(keyFiles(t, dir), files) {
					t.Errorf("%s, %s, in %q: the current CA or a key file has changed", name, state.name, dir)
				}
				if got := a.Has(ca.ID); got != state.has {
					t.Errorf("%s, in %q: Has returns %t", state.name, dir, got)
				}
			}
		}
	}
}

// MakeCurrent finds the same keys as Has. A prepared CA replaces the current one, also on disk.
func TestMakeCurrent(t *testing.T) {
	t.Parallel()
	for _, state := range keyStates {
		for _, dir := range []string{"", t.TempDir()} {
			a, ca := state.create(t, dir)
			want := currentID(a)
			if state.isCurrent {
				want = ca.ID
			}
			err := a.MakeCurrent(ca.ID)
			if (err == nil) != state.has || errors.Is(err, authority.ErrNoKey) == state.has || currentID(a) != want {
				t.Errorf("%s, in %q: the current CA is %q, want %q: %v", state.name, dir, currentID(a), want, err)
			}
			if dir != "" && (currentID(authority.New(dir, "")) != want || len(authority.KeyFiles(dir)) > 1) {
				t.Errorf("%s: the files %q are not just the current CA", state.name, authority.KeyFiles(dir))
			}
		}
	}
}
