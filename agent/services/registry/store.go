package registry

import (
	"bytes"
	"cmp"
	"crypto/fips140"
	"crypto/md5"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/services/checks"
	"lictor/atomicfile"
	"lictor/rpc/wire"
)

// maxStoredSize is the maximum size in bytes of a file that is read.
const maxStoredSize = 4 << 20

// store saves the registrations from the API in the data directory. Each service and each
// check has a file, whose name is the hash of its ID. TTL checks have a second file with
// their last report. The caller of a method that writes holds Registry.registering, or for a report
// Registry.reporting.
type store struct {
	services, checks, reports string // directories
	md5                       bool   // an old release of Consul has named files here
	log                       hclog.Logger
}

// storedService, storedCheck and storedReport are the contents of the files.
type storedService struct {
	Token   string
	Service *wire.NodeService
	Source  string
}

type storedCheck struct {
	Check   *storedNames
	ChkType map[string]any
	Token   string
	Source  string
}

// storedFrom returns what is stored of a check.
func storedFrom(d *checks.Definition) storedCheck {
	return storedCheck{&storedNames{d.ID, d.Name, d.Notes, d.ServiceID, d.Status}, d.Stored(), d.Token, d.Source}
}

// definition returns the check that was stored, with a Fault if it is not valid. k.Check must be set.
func (k *storedCheck) definition() *checks.Definition {
	d, err := checks.ParseStored(k.ChkType)
	if err != nil {
		d = &checks.Definition{}
	}
	d.ID, d.Name, d.Notes, d.ServiceID = k.Check.CheckID, k.Check.Name, k.Check.Notes, k.Check.ServiceID
	d.Token, d.Source = k.Token, checks.SourceRemote
	if isMaintenance(keyOf(d.ID)) && d.Kind() == "" {
		d.Status = wire.HealthCritical
	} else if err := cmp.Or(err, d.Validate()); err != nil {
		d.Fault = err.Error()
	}
	if !checks.ValidStatus(d.Status) {
		d.Status = ""
	}
	return d
}

// storedNames has the fields of the check in the catalog that are read from the file.
type storedNames struct {
	CheckID, Name, Notes, ServiceID, Status string
}

type storedReport struct {
	CheckID string
	Output  string
	Status  string
	Expires int64 // unix seconds
}

func openStore(dataDir string, log hclog.Logger) (*store, error) {
	f := &store{
		services: filepath.Join(dataDir, "services"),
		checks:   filepath.Join(dataDir, "checks"),
		reports:  filepath.Join(dataDir, "checks", "state"),
		log:      log,
	}
	for _, dir := range []string{f.services, f.reports} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("data_dir: %w", err)
		}
	}
	for _, dir := range []string{f.services, f.checks} {
		entries, _ := os.ReadDir(dir) // each reports the error
		f.md5 = f.md5 || slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
			sum, err := hex.DecodeString(e.Name())
			return err == nil && len(sum) == md5.Size
		})
	}
	return f, nil
}

// path returns the file for an ID. Old releases of Consul name files by MD5. They read files with any name, but remove only those
// with their own. So new files get such names in a directory to which they may come back.
func (f *store) path(dir, id string) string {
	current := fileName(dir, id)
	if !f.md5 {
		return current
	}
	var sum [md5.Size]byte
	fips140.WithoutEnforcement(func() { sum = md5.Sum([]byte(id)) }) // a name, which protects nothing
	old := filepath.Join(dir, hex.EncodeToString(sum[:]))
	if !exists(old) && exists(current) {
		return current
	}
	return old
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// counts reports whether the file at path is the one for an ID. If an old release of Consul has stored the ID again
// under its MD5 name, counts removes the file at path.
func (f *store) counts(path, id string) (bool, error) {
	switch dir := filepath.Dir(path); path {
	case f.path(dir, id):
		return true, nil
	case fileName(dir, id):
		return false, remove(path)
	}
	return false, errOtherName
}

var errOtherName = errors.New("the file name does not match the ID in the file")

func fileName(dir, id string) string {
	sum := sha256.Sum256([]byte(id))
	return filepath.Join(dir, hex.EncodeToString(sum[:]))
}

// register saves registrations from the API. It removes the files of those that are in
// configuration files now, of the service oldService unless that is "", and of the checks in drop. After
// an error it restores all files.
func (f *store) register(svc *Service, defs []*checks.Definition, oldService string, drop []string) error {
	var undo []func()
	fail := func(err error) error {
		for _, fn := range undo {
			fn()
		}
		return fmt.Errorf("save a registration in the data directory: %w", err)
	}
	put := func(path string, v any) error {
		before, err := os.ReadFile(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err == nil {
			undo = append(undo, func() { _ = atomicfile.Write(path, before, 0o600) })
		} else {
			undo = append(undo, func() { os.Remove(path) })
		}
		if v == nil {
			return remove(path)
		}
		b, err := json.Marshal(v)
		if err != nil {
			return err
		}
		switch v.(type) {
		case storedService:
			b = serviceOver(before, b)
		case storedCheck:
			b = checkOver(before, b)
		}
		if bytes.Equal(b, before) {
			return nil
		}
		return atomicfile.Write(path, b, 0o600)
	}
	if svc != nil {
		var v any
		if svc.Source != checks.SourceLocal {
			v = storedService{svc.Token, &svc.NodeService, svc.Source}
		}
		if err := put(f.path(f.services, svc.ID), v); err != nil {
			return fail(err)
		}
	}
	for _, d := range defs {
		var v any
		if d.Source != checks.SourceLocal {
			v = storedFrom(d)
		}
		if err := put(f.path(f.checks, d.ID), v); err != nil {
			return fail(err)
		}
	}
	if oldService != "" {
		if err := put(f.path(f.services, oldService), nil); err != nil {
			return fail(err)
		}
	}
	for _, id := range drop {
		if err := errors.Join(put(f.path(f.checks, id), nil), put(f.path(f.reports, id), nil)); err != nil {
			return fail(err)
		}
	}
	return nil
}

// Consul may have written a file, and may use it again. A registration that has not changed leaves
// the file as it is.

// serviceOver returns the new content of a service's file: next, with what only Consul reads in old.
func serviceOver(old, next []byte) []byte {
	var k storedService
	if json.Unmarshal(old, &k) != nil {
		return next
	}
	read, err := json.Marshal(k)
	if err != nil {
		return next
	}
	return addUnread(old, read, next)
}

// checkOver is like serviceOver. What only Consul reads in the file of a check follows from the rest, so it is
// kept only if nothing has changed.
func checkOver(old, next []byte) []byte {
	var k storedCheck
	if json.Unmarshal(old, &k) != nil || k.Check == nil {
		return next
	}
	if read, err := json.Marshal(storedFrom(k.definition())); err == nil && bytes.Equal(read, next) {
		return old
	}
	return next
}

// addUnread adds to next what old has and read lacks. read is what is left of old after it was read.
func addUnread(old, read, next json.RawMessage) json.RawMessage {
	if bytes.Equal(read, next) {
		return old
	}
	was, known, out := fieldsOf(old), fieldsOf(read), fieldsOf(next)
	if was == nil || known == nil || out == nil {
		return next
	}
	for key, value := range was {
		_, isKnown := known[key]
		now, isSet := out[key]
		switch {
		case isKnown && isSet:
			out[key] = addUnread(value, known[key], now)
		case !isKnown && !isSet:
			out[key] = value
		}
	}
	b, err := json.Marshal(out)
	if err != nil {
		return next
	}
	return b
}

// fieldsOf returns the fields of a JSON object, or nil if b is none.
func fieldsOf(b json.RawMessage) (fields map[string]json.RawMessage) {
	_ = json.Unmarshal(b, &fields)
	return fields
}

// removeService removes the files of a service and its checks. After an error the file of
// the service still exists.
func (f *store) removeService(id string, checkIDs []string) error {
	if err := remove(f.path(f.services, id)); err != nil {
		return err
	}
	if err := f.removeChecks(checkIDs); err != nil {
		f.log.Warn("cannot remove the check of a removed service from the data directory", "error", err)
	}
	return nil
}

func (f *store) removeChecks(ids []string) error {
	var errs []error
	for _, id := range ids {
		errs = append(errs, remove(f.path(f.checks, id)), remove(f.path(f.reports, id)))
	}
	return errors.Join(errs...)
}

func remove(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (f *store) saveReport(k storedReport) error {
	b, err := json.Marshal(k)
	if err != nil {
		return err
	}
	return atomicfile.WriteUnsynced(f.path(f.reports, k.CheckID), b, 0o600)
}

// report returns the last report to a TTL check, or nil if there is none or it has
// expired. If the check was critical, that still counts then: the TTL may have expired while
// the agent was running.
func (f *store) report(id string) *storedReport {
	path := f.path(f.reports, id)
	if info, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) || err == nil && info.Mode().IsRegular() && info.Size() == 0 {
		return nil // an empty file is left if the machine crashes soon after a report
	}
	var k storedReport
	if err := readFile(path, &k); err != nil || k.CheckID != id || !checks.ValidStatus(k.Status) {
		f.damaged(path, err)
		return nil
	}
	if k.Status != wire.HealthCritical && !time.Now().Before(time.Unix(k.Expires, 0)) {
		return nil
	}
	return &k
}

// each reads all files of a directory, the newest one last, and calls fn with their contents. Files that
// cannot be read, or for which fn returns an error, are logged and kept.
func each[T any](f *store, dir string, fn func(path string, v *T) error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		f.log.Error("cannot read the saved registrations", "dir", dir, "error", err)
	}
	written := map[string]time.Time{}
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			written[e.Name()] = info.ModTime()
		}
	}
	slices.SortStableFunc(entries, func(a, b fs.DirEntry) int { return written[a.Name()].Compare(written[b.Name()]) })
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if e.IsDir() || strings.HasPrefix(e.Name(), ".") { // left by a write that was interrupted
			continue
		}
		v := new(T)
		err := readFile(path, v)
		if err == nil {
			err = fn(path, v)
		}
		if err != nil {
			f.damaged(path, err)
		}
	}
}

func (f *store) damaged(path string, err error) {
	if err == nil {
		err = errOtherName
	}
	f.log.Error("ignoring a saved registration that is damaged, repair or remove its file", "file", path, "error", err)
}

// readFile decodes a regular file. Errors never contain any of its contents.
func readFile(path string, v any) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return errors.New("not a regular file")
	}
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	b, err := io.ReadAll(io.LimitReader(file, maxStoredSize+1))
	if err != nil {
		return err
	}
	if len(b) > maxStoredSize {
		return fmt.Errorf("larger than %d bytes", maxStoredSize)
	}
	if json.Unmarshal(b, v) != nil {
		return errors.New("not valid JSON of this kind")
	}
	return nil
}

// restore fills the registry with the services and checks from configuration files, and
// with those saved in the data directory. It adds services before their checks. If an ID
// is in both, the configuration file counts and the saved registration is removed. Earlier releases have
// saved IDs that differ only in case. Of these, the newest one counts. It logs what cannot be
// registered, and goes on without it.
func (reg *Registry) restore(services []*Service, defs []*checks.Definition) {
	reg.registering.Lock()
	defer reg.registering.Unlock()
	defined, err := reg.define(services, defs)
	if reg.files != nil {
		each(reg.files, reg.files.services, reg.restoreService)
	}
	reg.logLeftOut(errors.Join(err, reg.registerFiles(defined)))
	if reg.files != nil {
		each(reg.files, reg.files.checks, reg.restoreCheck)
		reg.restoreReports()
	}
	reg.mu.Lock()
	defer reg.mu.Unlock()
	for _, e := range reg.checks {
		e.resumes = e.def.Status == "" && e.runner != nil && e.def.Kind() != checks.KindTTL
	}
}

func (reg *Registry) restoreService(path string, k *storedService) error {
	if k.Service == nil {
		return errOtherName
	}
	if ok, err := reg.files.counts(path, k.Service.ID); !ok {
		return err
	}
	svc := &Service{NodeService: *k.Service, Token: k.Token, Source: checks.SourceRemote}
	if err := svc.Validate(); err != nil {
		return err
	}
	if reg.HasService(svc.ID) { // its ID is written in another case
		return reg.register(svc, nil, false)
	}
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.applyLocked(svc, nil, nil)
	return nil
}

func (reg *Registry) restoreCheck(path string, k *storedCheck) error {
	if k.Check == nil || k.Check.CheckID == "" {
		return errOtherName
	}
	if ok, err := reg.files.counts(path, k.Check.CheckID); !ok {
		return err
	}
	d := k.definition()
	d.ID = checks.UsableID(d.ID)
	if _, ok := reg.serviceEntry(d.ServiceID); d.ServiceID != "" && !ok {
		return errors.New("its service is not registered")
	}
	if old, err := reg.checkEntry(d.ID); err == nil { // its ID is written in another case
		if old.def.Source == checks.SourceLocal {
			reg.logReplaced("check", d.ID, old.id)
			return reg.files.removeChecks([]string{d.ID})
		}
		return reg.register(nil, []*checks.Definition{d}, false)
	}
	e := reg.newCheck(d, nil)
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.applyLocked(nil, []*check{e}, nil)
	return nil
}

// restoreReports gives TTL checks their last report, unless it has expired.
func (reg *Registry) restoreReports() {
	for _, id := range reg.checkIDs(func(e *check) bool { return e.def.Kind() == checks.KindTTL && !e.unusable }) {
		report := reg.files.report(id)
		if report == nil {
			continue
		}
		reg.mu.Lock()
		reg.putCheckLocked(reg.newCheck(reg.checks[keyOf(id)].def, report))
		reg.mu.Unlock()
	}
}
