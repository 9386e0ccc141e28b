package tokens

import (
	"cmp"
	"crypto/fips140"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"lictor/internal/atomicfile"
)

// Two files store the tokens that were set with the API:
//   - tokensFile has the tokens. It has the format of Consul, so that Consul can read it after a downgrade.
//   - sourcesFile says for each of these tokens which configured token it overrides. Consul does not update this file, so an
//     entry is used only if it matches the token in tokensFile.
const (
	tokensFile  = "acl-tokens.json"
	sourcesFile = "acl-tokens-sources.json"

	maxFileSize = 1 << 20
)

// stored is the content of tokensFile.
type stored struct {
	Replication  string `json:"replication,omitempty"`
	Recovery     string `json:"agent_recovery,omitempty"`
	Default      string `json:"default,omitempty"`
	Agent        string `json:"agent,omitempty"`
	Registration string `json:"config_file_service_registration,omitempty"`
	DNS          string `json:"dns,omitempty"`

	OldRecovery string `json:"agent_master,omitempty"` // a copy of Recovery, under the name that Consul reads before 1.11
}

// slots returns the fields by their slot.
func (t *stored) slots() map[Slot]*string {
	return map[Slot]*string{
		Replication: &t.Replication, Recovery: &t.Recovery, Default: &t.Default, Agent: &t.Agent,
		Registration: &t.Registration, DNS: &t.DNS,
	}
}

// source is what sourcesFile has for a slot.
type source struct {
	Token      string    // fingerprint of the token from the API, to detect that Consul has since written another token
	Configured string    // fingerprint of the configured token that the token from the API overrides
	Since      time.Time // when the token was set
}

// fingerprint returns an HMAC of a configured token. The key of the HMAC is the token that was set with the API, so the result
// cannot be compared with other hashes of the configured token.
func fingerprint(apiSecret, configured string) string {
	// A token may be shorter than FIPS 140-3 permits for a key. The hash only shows that a token has changed.
	var h hash.Hash
	fips140.WithoutEnforcement(func() { h = hmac.New(sha256.New, []byte(apiSecret)) })
	h.Write([]byte(configured))
	return hex.EncodeToString(h.Sum(nil))
}

// ownFingerprint identifies the token in sourcesFile, which has no secrets.
func (t apiToken) ownFingerprint() string { return fingerprint(t.token, t.token) }

// load reads the tokens that were set earlier.
func (s *Slots) load() map[Slot]apiToken {
	if s.opts.Dir == "" || !s.opts.Persist {
		return nil
	}
	var tokens stored
	if err := s.read(tokensFile, &tokens); err != nil {
		s.opts.Log.Warn("unable to load persisted tokens: the agent uses those in the configuration", "error", err)
		return nil
	}
	tokens.Recovery = cmp.Or(tokens.Recovery, tokens.OldRecovery)
	sources := map[Slot]source{}
	if err := s.read(sourcesFile, &sources); err != nil {
		s.opts.Log.Warn("it is not known whether the tokens that were set with the API are newer than those in the configuration",
			"error", err)
	}
	out := map[Slot]apiToken{}
	for slot, token := range tokens.slots() {
		if *token == "" {
			continue
		}
		t := apiToken{token: *token}
		if src := sources[slot]; src.Token == t.ownFingerprint() {
			t.configFingerprint, t.since = src.Configured, src.Since
		}
		out[slot] = t
	}
	return out
}

// read decodes a file into v. A missing file counts as empty. The error never quotes the content.
func (s *Slots) read(name string, v any) error {
	path := filepath.Join(s.opts.Dir, name)
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", path)
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if opened, err := f.Stat(); err != nil || !os.SameFile(info, opened) {
		return fmt.Errorf("%s was replaced while it was opened", path)
	}
	b, err := io.ReadAll(io.LimitReader(f, maxFileSize))
	if err != nil {
		return err
	}
	if json.Unmarshal(b, v) != nil {
		return fmt.Errorf("%s is not valid JSON, or has values of a wrong type", path)
	}
	return nil
}

// saveLocked writes the tokens that were set with the API.
func (s *Slots) saveLocked(apiTokens map[Slot]apiToken) error {
	if s.opts.Dir == "" || !s.opts.Persist {
		return nil
	}
	var tokens stored
	sources := map[Slot]source{}
	for slot, token := range tokens.slots() {
		if t := apiTokens[slot]; t.token != "" {
			*token = t.token
			sources[slot] = source{Token: t.ownFingerprint(), Configured: t.configFingerprint, Since: t.since}
		}
	}
	tokens.OldRecovery = tokens.Recovery
	for _, f := range []struct {
		name string
		v    any
	}{{sourcesFile, sources}, {tokensFile, tokens}} { // in this order: a source without its token does no harm
		b, err := json.Marshal(f.v)
		if err != nil {
			return err
		}
		if err := atomicfile.Write(filepath.Join(s.opts.Dir, f.name), b, 0o600); err != nil {
			return fmt.Errorf("save the token in the data directory: %w", err)
		}
	}
	return nil
}
