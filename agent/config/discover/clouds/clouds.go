// Package clouds finds the addresses of machines with the APIs of clouds, for cloud
// auto-join.
package clouds

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"strings"
	"time"

	"github.com/hashicorp/go-discover/provider/aliyun"
	"github.com/hashicorp/go-discover/provider/digitalocean"
	"github.com/hashicorp/go-discover/provider/linode"
	"github.com/hashicorp/go-discover/provider/mdns"
	openstack "github.com/hashicorp/go-discover/provider/os"
	"github.com/hashicorp/go-discover/provider/srv"
	"github.com/hashicorp/go-discover/provider/tencentcloud"
	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/singleflight"

	"lictor/agent/config/discover"
)

// provider is the interface of the providers in go-discover. The table of all providers
// in that package is not used, because it would link all their libraries.
type provider interface {
	Addrs(args map[string]string, l *log.Logger) ([]string, error)
}

// providers has an entry for each of discover.Providers.
var providers = map[string]provider{
	"aliyun":       &aliyun.Provider{},
	"aws":          amazon{},
	"azure":        azure{},
	"digitalocean": &digitalocean.Provider{},
	"gce":          &google{},
	"linode":       &linode.Provider{},
	"mdns":         &mdns.Provider{},
	"os":           &openstack.Provider{},
	"srv":          &srv.Provider{},
	"tencentcloud": &tencentcloud.Provider{},
}

// timeout is the maximum time for one search.
const timeout = time.Minute

// Finder runs a query each time that Addrs is called. It is safe for concurrent use.
type Finder struct {
	query    *discover.Query
	provider provider
	log      hclog.Logger
	searches singleflight.Group
}

// NewFinder returns a Finder for a query.
func NewFinder(q *discover.Query, l hclog.Logger) *Finder {
	return &Finder{query: q, provider: providers[q.Provider()], log: l}
}

// Addrs returns the addresses of the machines. They have a port only if the cloud names
// one. It waits for the answer of the cloud for at most a minute, or until ctx ends. The
// client libraries cannot be interrupted, so a search that takes longer continues, and
// the next call waits for it.
func (f *Finder) Addrs(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	select {
	case s := <-f.searches.DoChan("", f.search):
		if s.Err != nil {
			return nil, fmt.Errorf("%s: %w", f.query, s.Err)
		}
		return s.Val.([]string), nil
	case <-ctx.Done():
		return nil, fmt.Errorf("%s: the cloud has not answered: %w", f.query, ctx.Err())
	}
}

// search asks the provider once. addrs is a []string; singleflight needs the type any.
func (f *Finder) search() (addrs any, err error) {
	defer func() {
		// With fips140=only, libraries panic for credentials that need SHA-1, and for short secrets.
		if p := recover(); p != nil {
			err = errors.New(f.query.Hide(fmt.Sprint("the library of the cloud cannot work with these settings or credentials: ", p)))
		}
	}()
	addrs, err = f.provider.Addrs(f.query.Args(), log.New(LogWriter(f.log, f.query), "", 0))
	if err != nil {
		err = errors.New(f.query.Hide(err.Error())) // the error may contain credentials
	}
	return addrs, err
}

// LogWriter returns a writer for the log lines of libraries. It logs them at the level DEBUG,
// without the credentials in the queries.
func LogWriter(log hclog.Logger, queries ...*discover.Query) io.Writer { return writer{log, queries} }

type writer struct {
	log     hclog.Logger
	queries []*discover.Query
}

func (w writer) Write(b []byte) (int, error) {
	text := strings.TrimSpace(string(b))
	for _, q := range w.queries {
		text = q.Hide(text)
	}
	w.log.Debug(text)
	return len(b), nil
}

// Find returns a function that asks all clouds for addresses to join. If only some
// clouds fail or have no machine, the function returns the addresses of the others with the error.
func Find(queries []*discover.Query, log hclog.Logger) func(context.Context) ([]string, error) {
	var finders []*Finder
	for _, q := range queries {
		finders = append(finders, NewFinder(q, log))
	}
	return func(ctx context.Context) (found []string, err error) {
		for _, f := range finders {
			addrs, findErr := f.Addrs(ctx)
			if findErr == nil && len(addrs) == 0 {
				findErr = fmt.Errorf("%s: no running machine matches, or none has an address of that type", f.query)
			}
			found, err = append(found, addrs...), errors.Join(err, findErr)
		}
		return found, err
	}
}
