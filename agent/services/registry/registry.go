// Package registry manages the services and checks that are registered with this agent,
// from configuration files and through the API. It runs the checks, saves registrations
// from the API in the data directory, and keeps the catalog of the servers up to date
// (anti-entropy).
//
// The agent is the source of truth for its own node. It removes all other services and checks of the node from the
// catalog, except those that the servers create themselves: the service consul, and the checks wire.SerfHealth
// and wire.VoterHealth.
//
// Files have mode 0600. Registrations are written to a temporary name and then renamed. A file
// that cannot be read is logged, ignored and kept, because it may be all that is left of
// a registration.
package registry

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/services/checks"
	"lictor/internal/limit"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// Kinds of errors, for errors.Is. The returned errors have the texts that Consul's
// clients expect.
var (
	// ErrUnknownService and ErrUnknownCheck mean that nothing is registered with this ID.
	ErrUnknownService = errors.New("unknown service")
	ErrUnknownCheck   = errors.New("unknown check")
	// ErrInvalid means that the request is wrong.
	ErrInvalid = errors.New("invalid")
	// ErrScriptsDisabled means that the check runs a program, and that the agent is not
	// configured to allow it.
	ErrScriptsDisabled = errors.New(
		"Scripts are disabled on this agent from remote calls; to enable, configure 'enable_script_checks' to true")
)

// kindError is one of the errors above with another text.
type kindError struct {
	text string
	kind error
}

func (e kindError) Error() string { return e.text }
func (e kindError) Unwrap() error { return e.kind }

func invalid(format string, args ...any) error {
	return limit.Among(args).Mark(kindError{fmt.Sprintf(format, args...), ErrInvalid})
}

// Config has what New needs from the agent. All fields except Node and RPC are
// optional.
type Config struct {
	Node    wire.Node // entry of this agent in the catalog, without indexes
	DataDir string    // "" means that registrations are not saved
	RPC     checks.RPC
	// Unanswered reports whether an RPC error means that no server handled the call, so that further calls would fail
	// in the same way. If it is nil, no error is treated that way.
	Unanswered func(error) bool
	// Reachable reports whether any server may answer. If none does, waiting for the catalog is in vain. nil means true.
	Reachable func() bool
	// OnNotSaved is called whenever a change cannot be written to DataDir.
	OnNotSaved func(error)
	Tokens     Tokens
	// APIIsGuarded means that the agent accepts a registration only with a token that may write it.
	APIIsGuarded bool
	// MayRead reports whether a token may read a check. An alias check shows the name and output of another check only
	// if its token may read that check. If MayRead is nil, every check is readable. It may block, and is called without
	// locks.
	MayRead func(token string, c *wire.HealthCheck) bool
	Log     hclog.Logger
	// Nodes returns the size of the cluster. In a big cluster the catalog is compared less
	// often. nil means 1.
	Nodes func() int
	// TLS returns the client configuration for connections of checks. If it is nil, checks
	// trust the CAs of the system.
	TLS func(serverName string, skipVerify bool) *tls.Config

	// AllowScripts allows all checks to run programs, and AllowLocalScripts only those
	// from configuration files.
	AllowScripts, AllowLocalScripts bool

	MaxOutput     int           // check_output_max_size, bytes
	DiscardOutput bool          // discard_check_output
	UpdateDelay   time.Duration // check_update_interval: delay of an output-only update; 0 means none

	Services []*Service           // from files
	Checks   []*checks.Definition // from files
	// RequireServices makes New fail if one of Checks belongs to a service that is neither in Services nor saved.
	RequireServices bool
}

// Registry has the services and checks that are registered with this agent. It is safe for
// concurrent use.
type Registry struct {
	cfg                     Config
	log                     hclog.Logger
	files                   *store        // nil if registrations are not saved
	pushRequested           chan struct{} // capacity 1; signals that there are changes to send
	compareRequested        chan struct{} // capacity 1; signals that everything should be compared soon
	clusterCompareRequested chan struct{} // capacity 1; like compareRequested, for an event that all agents see
	sending                 chan struct{} // capacity 1; full while sync talks to the servers
	left                    atomic.Bool   // the agent leaves the cluster, and sync sends nothing more
	tasks                   sync.WaitGroup

	queue queue // locked before registering

	registering sync.Mutex    // held during a registration and while files are written; locked before reporting and mu
	fromFiles   definitions   // the services and checks of the configuration files; guarded by registering
	outdated    outdatedFiles // guarded by registering

	// reporting is locked for reading while a report to a TTL check is saved, and for writing while
	// checks are removed. It is locked before mu.
	reporting sync.RWMutex

	mu                sync.Mutex      // guards the fields below
	checksCtx         context.Context // context of the checks; nil unless Run is active
	node              *wire.Node      // immutable, but can be replaced
	nodeInSync        bool
	nodeInCatalog     bool      // the catalog has this node with its ID, maybe in an older version
	nodeOwnedByOther  bool      // the catalog's node of this name belongs to another agent
	nodeBlockedByACLs bool      // the agent's token may not change the node's entry
	catalogWasRead    bool      // the first comparison since the start has run: see resumeFromCatalogLocked
	reloading         bool      // see setReloading
	longDowntime      bool      // the agent had been stopped for longer than shortRestart
	lastChange        time.Time // when a service, a check or the node last changed
	lastWrite         time.Time // when a change was last sent to the servers
	discardOutput     bool
	services          map[key]*service
	servicesNamed     map[key][]*service // services by the name in their ns
	checks            map[key]*check
	checksOf          map[key]map[key]*check // checks by service; "" has the node-level checks
	unsentServices    set[*service]          // missing from the catalog, or outdated there
	unsentChecks      set[*check]
	removedServices   map[key]removal
	removedChecks     map[key]removal
	nextPush          chan struct{}         // closed when the next push ends; nil unless a caller waits for that: see await.go
	syncErr           error                 // see Refusal
	deadTokens        map[key]string        // names such as "service web", of the services and checks whose token the servers do not know
	waiting           map[key]chan struct{} // the channels that Changed has returned, by service
}

// set is a set that is briefly large, and small most of the time.
type set[T comparable] map[T]bool

func (s *set[T]) add(v T) {
	if *s == nil {
		*s = set[T]{}
	}
	(*s)[v] = true
}

// remove removes v. It drops the map when it becomes empty, because iterating over a map costs as much as its peak
// size.
func (s *set[T]) remove(v T) {
	delete(*s, v)
	if len(*s) == 0 {
		*s = nil
	}
}

// put adds or removes v.
func (s *set[T]) put(v T, isMember bool) {
	if isMember {
		s.add(v)
	} else {
		s.remove(v)
	}
}

// key is a case-folded ID, as the servers compare IDs. The catalog treats two IDs with the same key as one entry, so
// the registry must do the same. Otherwise a caller could overwrite another caller's catalog entry by changing the case
// of the ID.
type key string

func keyOf(id string) key { return key(wire.Fold(id)) }

// service is a registered service. svc and ns are immutable, but can be replaced. A goroutine that holds
// Registry.registering may read id and svc without Registry.mu.
type service struct {
	id        string            // as it was registered
	svc       *Service          // the registration, with all IDs set
	ns        *wire.NodeService // the entry that the catalog should have
	listed    *wire.NodeService // the entry that the catalog had last; nil if unknown
	inCatalog bool              // the catalog has the service, maybe in an older version, as far as ACLs let the agent know
	accepted  bool              // the servers have accepted a version; ACLs may hide it from a comparison
	newTags   bool              // a registration has set tags that are not sent yet, so EnableTagOverride must not replace them
}

// check is a registered check with its status. def and hc are immutable, but hc can be
// replaced.
type check struct {
	registry *Registry
	id       string // as it was registered
	key      key
	service  key // "" if it is a check of the node
	def      *checks.Definition
	hc       *wire.HealthCheck // the entry that the catalog should have; its ServiceID has the same case as the service's ID

	runner           checks.Check // nil for maintenance checks and unusable checks
	unusable         bool         // the check cannot run; it is critical, with the reason as its output
	cancel           context.CancelFunc
	outputTimer      *time.Timer // sends a new output to the servers; nil if there is none to send
	accepted         bool        // the servers have accepted a version
	tokenRefused     bool        // the agent has had to send a result with the permission of its node
	replacesNothing  bool        // ACLs refused the check while its service was losing no other check: see replaced.go
	hadOutput        bool        // the check has reported an output before
	undecided        bool        // loaded at startup and without enough results yet; may take its status from the catalog
	undecidedResults int         // number of results while undecided
	failing          bool        // the last result was critical; an initial status is no result
	criticalSince    time.Time   // start of the time for deregister_critical_service_after; zero if that time is not running
}

// removal is a service or a check that the servers still have to remove.
type removal struct {
	id, token string
	service   key  // the service of a removed check
	inCatalog bool // the catalog is known to have the item
}

// New returns a registry with the services and checks of cfg and of the data directory. It logs and skips invalid
// registrations.
func New(cfg Config) (*Registry, error) {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	if cfg.Nodes == nil {
		cfg.Nodes = func() int { return 1 }
	}
	if cfg.Tokens == nil {
		cfg.Tokens = noTokens{}
	}
	if cfg.Unanswered == nil {
		cfg.Unanswered = func(error) bool { return false }
	}
	if cfg.Reachable == nil {
		cfg.Reachable = func() bool { return true }
	}
	reg := &Registry{
		cfg: cfg, log: cfg.Log, node: &cfg.Node, discardOutput: cfg.DiscardOutput,
		pushRequested: make(chan struct{}, 1), compareRequested: make(chan struct{}, 1), clusterCompareRequested: make(chan struct{}, 1),
		sending: make(chan struct{}, 1), waiting: map[key]chan struct{}{}, queue: queue{emptied: make(chan struct{}, 1)},
		services: map[key]*service{}, servicesNamed: map[key][]*service{}, checks: map[key]*check{}, checksOf: map[key]map[key]*check{},
		removedServices: map[key]removal{}, removedChecks: map[key]removal{}, deadTokens: map[key]string{},
	}
	if cfg.DataDir != "" {
		var err error
		if reg.files, err = openStore(cfg.DataDir, cfg.Log); err != nil {
			return nil, err
		}
	}
	leftOut := reg.restore(cfg.Services, cfg.Checks)
	if cfg.RequireServices && errors.Is(leftOut, ErrUnknownService) {
		return nil, fmt.Errorf("%w; correct service_id, or remove the check", leftOut)
	}
	reg.logLeftOut(leftOut)
	return reg, nil
}

// Services returns the registered services by ID. The caller may change the map, but not
// the services.
func (reg *Registry) Services() map[string]*wire.NodeService {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	out := make(map[string]*wire.NodeService, len(reg.services))
	for _, e := range reg.services {
		out[e.id] = e.ns
	}
	return out
}

// ServicesNamed returns the services with this name, ignoring case, sorted by ID. The caller must not change the services.
func (reg *Registry) ServicesNamed(name string) []*wire.NodeService {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	var out []*wire.NodeService
	for _, e := range reg.servicesNamed[keyOf(name)] {
		out = append(out, e.ns)
	}
	slices.SortFunc(out, func(a, b *wire.NodeService) int { return strings.Compare(a.ID, b.ID) })
	return out
}

// Service returns the service with this ID, ignoring case. The caller must not change it.
func (reg *Registry) Service(id string) (*wire.NodeService, bool) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	if e := reg.services[keyOf(id)]; e != nil {
		return e.ns, true
	}
	return nil, false
}

// HasService reports whether a service with this ID is registered.
func (reg *Registry) HasService(id string) bool {
	_, ok := reg.Service(id)
	return ok
}

// Checks returns the registered checks by ID. The caller may change the map, but not the
// checks.
func (reg *Registry) Checks() map[string]*wire.HealthCheck {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	out := make(map[string]*wire.HealthCheck, len(reg.checks))
	for _, e := range reg.checks {
		out[e.id] = e.hc
	}
	return out
}

// Check returns the check with this ID, ignoring case. The caller must not change it.
func (reg *Registry) Check(id string) (*wire.HealthCheck, bool) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	if e := reg.checks[keyOf(id)]; e != nil {
		return e.hc, true
	}
	return nil, false
}

// ChecksOf returns the checks that decide the health of a service: its own and those of the node. They are
// sorted by ID. The caller may change the list, but not the checks.
func (reg *Registry) ChecksOf(serviceID string) []*wire.HealthCheck {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	var out []*wire.HealthCheck
	for _, k := range slices.Compact([]key{"", keyOf(serviceID)}) {
		for _, e := range reg.checksOf[k] {
			out = append(out, e.hc)
		}
	}
	slices.SortFunc(out, func(a, b *wire.HealthCheck) int { return strings.Compare(a.CheckID, b.CheckID) })
	return out
}

// anyUnregistered is the key in Registry.waiting for all services that are not registered, so that callers cannot fill the map
// with arbitrary IDs. It cannot collide with an ID, because IDs have no control characters.
const anyUnregistered key = "\x00"

// Changed returns a channel that is closed at the next change of a service, or of the checks that ChecksOf
// returns for it. It may also be closed without such a change.
func (reg *Registry) Changed(serviceID string) <-chan struct{} {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	k := keyOf(serviceID)
	if k != "" && reg.services[k] == nil {
		k = anyUnregistered
	}
	if reg.waiting[k] == nil {
		reg.waiting[k] = make(chan struct{})
	}
	return reg.waiting[k]
}

// notifyChangedLocked records a change, and wakes the callers of Changed for a service. A change of a node-level check, whose key
// is "", wakes all callers.
func (reg *Registry) notifyChangedLocked(service key) {
	reg.lastChange = time.Now()
	if service == "" {
		for _, changed := range reg.waiting {
			close(changed)
		}
		clear(reg.waiting)
	} else if changed := reg.waiting[service]; changed != nil {
		close(changed)
		delete(reg.waiting, service)
	}
}

// requestPush makes sync send everything that is not in sync, at once.
func (reg *Registry) requestPush() { sleep.Wake(reg.pushRequested) }

// SyncNow makes sync compare everything with the servers within three seconds. Use it after an event that affects only
// this agent, such as a new token.
func (reg *Registry) SyncNow() { sleep.Wake(reg.compareRequested) }

// SyncSoon is like SyncNow, for an event that all agents see, such as a new leader. The delay grows with the cluster.
// The comparison asks the leader.
func (reg *Registry) SyncSoon() { sleep.Wake(reg.clusterCompareRequested) }

// SetNodeMeta replaces the metadata of the node, after a reload.
func (reg *Registry) SetNodeMeta(meta map[string]string) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	if !maps.Equal(reg.node.Meta, meta) {
		node := *reg.node
		node.Meta = maps.Clone(meta)
		reg.node, reg.nodeInSync, reg.lastChange = &node, false, time.Now()
		reg.requestPush()
	}
}

// SetDiscardOutput changes the setting discard_check_output, after a reload.
func (reg *Registry) SetDiscardOutput(on bool) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.discardOutput = on
}

// Stats returns the numbers for the section "agent" of the info command.
func (reg *Registry) Stats() map[string]string {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	monitors, ttls := 0, 0
	for _, e := range reg.checks {
		switch {
		case e.runner == nil:
		case e.def.Kind() == checks.KindTTL:
			ttls++
		default:
			monitors++
		}
	}
	return map[string]string{
		"services": strconv.Itoa(len(reg.services)), "checks": strconv.Itoa(len(reg.checks)),
		"check_monitors": strconv.Itoa(monitors), "check_ttls": strconv.Itoa(ttls),
	}
}
