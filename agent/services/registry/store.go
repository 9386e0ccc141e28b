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
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/services/checks"
	"lictor/internal/atomicfile"
	"lictor/rpc/wire"
)

// store saves the registrations from the API in the data directory. Each service and each
// check has a file, whose name is the hash of its ID. TTL checks have a second file with
// their last report. The caller of a method that writes holds Registry.registering, or for a report
// Registry.reporting.
type store struct {
	services, checks, reports string // directories
	md5                       bool   // the directory has MD5 file names from an old release of Consul
	log                       hclog.Logger

	// savedIDs has the restored checks whose saved ID is reserved or has a control character. It maps the substitute ID (see
	// checks.UsableID) to the saved ID, which names the file. The file is kept for a rollback to Consul, until the check is removed or
	// replaced. Only restoreCheck writes the map.
	savedIDs map[string]string
}

// storedService, storedCheck and storedReport are the contents of the files.
type storedService struct {
	Token   string
	Service *wire.NodeService
	Source  string
}

type storedCheck struct {
	Check   *storedEntry
	ChkType map[string]any
	Token   string
	Source  string
}

// storedFrom returns what is stored of a check.
func storedFrom(d *checks.Definition) storedCheck {
	entry := &storedEntry{d.ID, d.Name, d.Notes, d.ServiceID, d.Status, d.Kind(), durationText(d.Interval), durationText(d.Timeout)}
	if isMaintenance(keyOf(d.ID)) && d.Kind() == "" {
		entry.Type = wire.HealthMaint
		return storedCheck{entry, nil, d.Token, d.Source} // Consul drops a check whose ChkType has nothing to run
	}
	return storedCheck{entry, d.Stored(), d.Token, d.Source}
}

// isOfEarlierBuild reports whether an earlier build of Lictor has stored the file. Consul restores no maintenance mode from such a file, and
// no type of a check. stored.Check must be set.
func (stored *storedCheck) isOfEarlierBuild() bool {
	return stored.Check.Type == "" && stored.ChkType["CheckID"] == stored.Check.CheckID
}

// definition returns the check that was stored, with the reason in Fault if it is not valid. Such a check never runs, and is always
// critical. stored.Check must be set.
func (stored *storedCheck) definition() *checks.Definition {
	d, err := checks.ParseStored(stored.ChkType)
	if err != nil {
		d = &checks.Definition{}
	}
	d.ID, d.Name, d.Notes, d.ServiceID = stored.Check.CheckID, stored.Check.Name, stored.Check.Notes, stored.Check.ServiceID
	d.Token, d.Source = stored.Token, checks.SourceRemote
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

// storedEntry has the fields of the check in the catalog that are read from the file.
type storedEntry struct {
	CheckID, Name, Notes, ServiceID, Status string
	Type, Interval, Timeout                 string `json:",omitempty"` // for Consul, which does not derive them from ChkType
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
		savedIDs: map[string]string{},
	}
	for _, dir := range []string{f.services, f.reports} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("data_dir: %w", err)
		}
	}
	// A report with an MD5 name may be left from before an upgrade of Consul, so it counts only if no file has a newer name.
	f.md5 = hasHashNames(md5.Size, f.services, f.checks) ||
		hasHashNames(md5.Size, f.reports) && !hasHashNames(sha256.Size, f.services, f.checks, f.reports)
	return f, nil
}

// hasHashNames reports whether a file in one of the directories is named by a hash with this number of bytes.
func hasHashNames(size int, dirs ...string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool {
		entries, _ := os.ReadDir(dir) // the reading of the files reports this error later
		return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
			sum, err := hex.DecodeString(e.Name())
			return err == nil && len(sum) == size
		})
	})
}

// path returns the file for an ID. Old releases of Consul name files by the MD5 of the ID. They read files with any
// name, but remove only files with MD5 names. So in a directory that such a release has used, new files also get MD5
// names, which keeps a rollback possible.
func (f *store) path(dir, id string) string {
	sha256Path := fileName(dir, id)
	if !f.md5 {
		return sha256Path
	}
	var sum [md5.Size]byte
	fips140.WithoutEnforcement(func() { sum = md5.Sum([]byte(id)) }) // only a file name; not used for security
	md5Path := filepath.Join(dir, hex.EncodeToString(sum[:]))
	if !exists(md5Path) && exists(sha256Path) {
		return sha256Path
	}
	return md5Path
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// keepIfCurrent reports whether path is the current file for an ID. If an old release of Consul has stored the same ID again
// under its MD5 name, keepIfCurrent removes the outdated file at path. It returns errOtherName if path is not a name for that
// ID at all.
func (f *store) keepIfCurrent(path, id string) (bool, error) {
	switch dir := filepath.Dir(path); path {
	case f.path(dir, id):
		return true, nil
	case fileName(dir, id): // the SHA-256 name, while a file with the MD5 name exists too
		return false, remove(path)
	}
	return false, errOtherName
}

var errOtherName = errors.New("the file name does not match the ID in the file")

// fileName returns the usual path of the file for an ID, which is named by the SHA-256 of the ID.
func fileName(dir, id string) string {
	sum := sha256.Sum256([]byte(id))
	return filepath.Join(dir, hex.EncodeToString(sum[:]))
}

// register saves registrations from the API. If a service or a check comes from a configuration file, register instead removes
// the saved registration with the same ID. It also removes the files of the service oldService (unless that is "") and of
// droppedChecks. After an error it restores all files.
func (f *store) register(svc *Service, defs []*checks.Definition, oldService string, droppedChecks []string) error {
	var undo []func()
	fail := func(err error) error {
		for _, fn := range undo {
			fn()
		}
		return fmt.Errorf("save a registration in the data directory: %w", err)
	}
	// put writes v to a file, or removes the file if v is nil. It first records how to undo that.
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
			b = mergeServiceFile(before, b)
		case storedCheck:
			b = mergeCheckFile(before, b)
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
		if savedID, ok := f.savedIDs[d.ID]; ok {
			droppedChecks = append(slices.Clip(droppedChecks), savedID)
		}
	}
	if oldService != "" {
		if err := put(f.path(f.services, oldService), nil); err != nil {
			return fail(err)
		}
	}
	for _, id := range f.withSavedIDs(droppedChecks) {
		if err := errors.Join(put(f.path(f.checks, id), nil), put(f.path(f.reports, id), nil)); err != nil {
			return fail(err)
		}
	}
	return nil
}

// Consul may have written a file, and may read it again after a rollback. So the functions below preserve the fields
// that only Consul reads, and leave the file as it is if the registration has not changed.

// mergeServiceFile returns the new content of a service's file: newJSON, plus the fields of oldJSON that only Consul reads.
func mergeServiceFile(oldJSON, newJSON []byte) []byte {
	var stored storedService
	if json.Unmarshal(oldJSON, &stored) != nil {
		return newJSON
	}
	reencoded, err := json.Marshal(stored)
	if err != nil {
		return newJSON
	}
	return addUnknownFields(oldJSON, reencoded, newJSON)
}

// mergeCheckFile is like mergeServiceFile, for a check. The fields that only Consul reads are derived from the other fields,
// so they are kept only if the check has not changed.
func mergeCheckFile(oldJSON, newJSON []byte) []byte {
	var stored storedCheck
	if json.Unmarshal(oldJSON, &stored) != nil || stored.Check == nil || stored.isOfEarlierBuild() {
		return newJSON
	}
	if reencoded, err := json.Marshal(storedFrom(stored.definition())); err == nil && bytes.Equal(reencoded, newJSON) {
		return oldJSON
	}
	return newJSON
}

// addUnknownFields adds to newJSON the fields of oldJSON that this agent does not know. It finds them by a comparison with
// reencoded, which is oldJSON after this agent has decoded and encoded it again.
func addUnknownFields(oldJSON, reencoded, newJSON json.RawMessage) json.RawMessage {
	if bytes.Equal(reencoded, newJSON) {
		return oldJSON
	}
	if bytes.Equal(reencoded, oldJSON) { // this agent knows all fields
		return newJSON
	}
	oldFields, known, out := fieldsOf(oldJSON), fieldsOf(reencoded), fieldsOf(newJSON)
	if oldFields == nil || known == nil || out == nil {
		return newJSON
	}
	for key, value := range oldFields {
		_, isKnown := known[key]
		newValue, isSet := out[key]
		switch {
		case isKnown && isSet:
			out[key] = addUnknownFields(value, known[key], newValue)
		case !isKnown && !isSet:
			out[key] = value
		}
	}
	b, err := json.Marshal(out)
	if err != nil {
		return newJSON
	}
	return b
}

// fieldsOf returns the fields of a JSON object, or nil if b is not an object.
func fieldsOf(b json.RawMessage) (fields map[string]json.RawMessage) {
	_ = json.Unmarshal(b, &fields)
	return fields
}

// removeService removes the files of a service and its checks. The checks go last, or the service could look healthy after a restart.
func (f *store) removeService(id string, checkIDs []string) error {
	if err := remove(f.path(f.services, id)); err != nil {
		return err
	}
	return f.removeChecks(checkIDs)
}

func (f *store) removeChecks(ids []string) error {
	var errs []error
	for _, id := range f.withSavedIDs(ids) {
		errs = append(errs, remove(f.path(f.checks, id)), remove(f.path(f.reports, id)))
	}
	return errors.Join(errs...)
}

// withSavedIDs returns the IDs of checks, and the other IDs under which these checks were saved.
func (f *store) withSavedIDs(ids []string) []string {
	all := slices.Clip(ids)
	for _, id := range ids {
		if savedID, ok := f.savedIDs[id]; ok {
			all = append(all, savedID)
		}
	}
	return all
}

func remove(path string) error {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil // on a read-only disk, Remove fails even for a missing file
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (f *store) saveReport(stored storedReport) error {
	b, err := json.Marshal(stored)
	if err != nil {
		return err
	}
	return atomicfile.WriteUnsynced(f.path(f.reports, stored.CheckID), b, 0o600)
}

// report returns the last report to a TTL check, or nil if there is none or it has expired. A critical report never expires: the agent
// itself saves one when the TTL expires, and the check stays critical until the next report.
func (f *store) report(id string) *storedReport {
	path := f.path(f.reports, id)
	info, statErr := os.Lstat(path)
	isEmpty := statErr == nil && info.Mode().IsRegular() && info.Size() == 0
	if isEmpty || errors.Is(statErr, fs.ErrNotExist) {
		return nil // an empty file is left if the machine crashes soon after a report
	}
	var stored storedReport
	if err := readFile(path, &stored); err != nil || stored.CheckID != id || !checks.ValidStatus(stored.Status) {
		f.logDamaged(path, err)
		return nil
	}
	if stored.Status != wire.HealthCritical && time.Now().Unix() > stored.Expires {
		return nil
	}
	return &stored
}

// readEachFile reads all files of a directory, the newest one last, and calls fn with their contents. Files that cannot be
// read, or for which fn returns an error, are logged and kept.
func readEachFile[T any](f *store, dir string, fn func(path string, v *T) error) {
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
		isFolder := e.IsDir() || path == f.reports        // f.reports may be a symlink, for which IsDir is false
		if isFolder || strings.HasPrefix(e.Name(), ".") { // a file with a leading dot is left by an interrupted write
			continue
		}
		v := new(T)
		err := readFile(path, v)
		if err == nil {
			err = fn(path, v)
		}
		if err != nil {
			f.logDamaged(path, err)
		}
	}
}

// logDamaged logs that a file is ignored. A nil err means that the file could be read, but its content does not fit its name.
func (f *store) logDamaged(path string, err error) {
	if err == nil {
		err = errOtherName
	}
	f.log.Error("ignoring a saved registration that is damaged, repair or remove its file", "file", path, "error", err)
}

// readFile decodes a regular file. It may have any size, because the agent has written it. Errors never contain any of its contents.
func readFile(path string, v any) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return errors.New("not a regular file")
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if json.Unmarshal(b, v) != nil {
		return errors.New("not valid JSON of this kind")
	}
	return nil
}

// restore fills the registry with the services and checks from configuration files and from the data directory. It adds
// services before their checks. If an ID is in both places, the configuration file wins and the saved registration is
// removed. If saved IDs differ only in case, as an earlier build may have stored them, the newest wins. It skips
// registrations that fail. It logs the saved ones, and returns an error for those from configuration files.
func (reg *Registry) restore(services []*Service, defs []*checks.Definition) (leftOut error) {
	reg.registering.Lock()
	defer reg.registering.Unlock()
	defined, err := reg.define(services, defs)
	if reg.files != nil {
		readEachFile(reg.files, reg.files.services, reg.restoreService)
	}
	leftOut = errors.Join(err, reg.registerConfigured(defined))
	if reg.files != nil {
		readEachFile(reg.files, reg.files.checks, reg.restoreCheck)
	}
	reg.mu.Lock()
	for _, e := range reg.services {
		e.newTags = false // as in Consul, a restart keeps overridden tags
	}
	for _, e := range reg.checks {
		e.undecided = e.runsByItself() // a check that the agent runs has no reliable status yet: see restart.go
	}
	reg.mu.Unlock()
	if reg.files != nil {
		reg.resumeFromDisk()
	}
	return leftOut
}

// restoreService registers a saved service, without writing its file again. If the service replaces one whose ID differs in
// case, the file of that one is removed.
func (reg *Registry) restoreService(path string, stored *storedService) error {
	if stored.Service == nil {
		return errOtherName
	}
	if ok, err := reg.files.keepIfCurrent(path, stored.Service.ID); !ok {
		return err
	}
	svc := &Service{NodeService: *stored.Service, Token: stored.Token, Source: checks.SourceRemote}
	if err := svc.Validate(); err != nil {
		return err
	}
	if reg.HasService(svc.ID) { // already registered with an ID that differs in case
		return reg.register(svc, nil, keepOtherChecks)
	}
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.applyLocked(svc, nil, nil)
	return nil
}

// restoreCheck registers a saved check. If a configuration file has a check with the same ID, restoreCheck removes the saved
// check instead.
func (reg *Registry) restoreCheck(path string, stored *storedCheck) error {
	if stored.Check == nil || stored.Check.CheckID == "" {
		return errOtherName
	}
	if ok, err := reg.files.keepIfCurrent(path, stored.Check.CheckID); !ok {
		return err
	}
	d := stored.definition()
	d.ID = checks.UsableID(d.ID)
	if d.ID != stored.Check.CheckID {
		reg.files.savedIDs[d.ID] = stored.Check.CheckID
	}
	if _, ok := reg.serviceEntry(d.ServiceID); d.ServiceID != "" && !ok {
		return errors.New("its service is not registered")
	}
	if old, err := reg.checkEntry(d.ID); err == nil { // already registered, perhaps with an ID that differs in case
		if old.def.Source == checks.SourceLocal {
			reg.logReplaced("check", d.ID, old.id)
			return reg.files.removeChecks([]string{d.ID})
		}
		return ignoreNotSaved(reg.register(nil, []*checks.Definition{d}, keepOtherChecks))
	}
	if stored.isOfEarlierBuild() && d.Fault == "" && d.ID == stored.Check.CheckID {
		if err := reg.files.register(nil, []*checks.Definition{d}, "", nil); err != nil {
			reg.outdated.checks.add(d.ID) // saveOutdated tries again
		}
	}
	e := reg.newCheck(d, nil)
	e.hc.Status = wire.HealthCritical // as in Consul, a saved check does not get its initial status again
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.applyLocked(nil, []*check{e}, nil)
	return nil
}
