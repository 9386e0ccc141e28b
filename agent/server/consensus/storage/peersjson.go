package storage

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/internal/text/textfile"
)

// This file reads peers.json. Operators write it by hand in an emergency, and a recovery cannot be undone, so anything
// ambiguous is an error. Scripts also generate it from the response of /v1/operator/raft/configuration, so extra keys
// that cannot change the result cause only a warning.

// peer is an element of the list in peers.json.
type peer struct {
	ID       string `json:"id"`
	Address  string `json:"address"`
	NonVoter bool   `json:"non_voter,omitempty"`
}

// readPeers returns the servers in the file. oldServers has the servers of the Raft configuration on this server's disk.
func readPeers(file string, cfg *Config, oldServers []raft.Server) (*raft.Configuration, error) {
	if len(oldServers) == 0 {
		return nil, fmt.Errorf("consensus: %s: this server has no data to recover. Check that data_dir is the right folder. "+
			"To let this server join the others as a new one, delete the file", file)
	}
	servers, err := parsePeers(file, cfg.Log)
	if err == nil {
		err = checkSelf(file, cfg, servers)
	}
	if err != nil {
		return nil, fmt.Errorf("consensus: %w. Nothing was changed: correct the file, or delete it to start without a recovery. "+
			"List whichever of these servers remain: %s", err, formatPeers(oldServers))
	}
	for _, s := range servers {
		if !slices.ContainsFunc(oldServers, func(known raft.Server) bool { return known.ID == s.ID }) {
			cfg.Log.Warn("a server in the file was not in the cluster: if its id is mistyped, recover again with the right one",
				"file", file, "id", s.ID)
		}
	}
	return &raft.Configuration{Servers: servers}, nil
}

func formatPeers(servers []raft.Server) []byte {
	var list []peer
	for _, s := range servers {
		list = append(list, peer{string(s.ID), string(s.Address), s.Suffrage != raft.Voter})
	}
	b, _ := json.Marshal(list)
	return b
}

func parsePeers(file string, log hclog.Logger) (servers []raft.Server, err error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	var document json.RawMessage
	if err := textfile.Unmarshal(file, b, &document); err != nil {
		return nil, err
	}
	var list []json.RawMessage
	if json.Unmarshal(document, &list) != nil {
		return nil, fmt.Errorf("%s: the servers must be in a list, between [ and ]", file)
	}
	for i, element := range list {
		s, err := parsePeer(element, log.With("file", file, "server", i+1))
		if err == nil {
			err = checkUnique(s, servers)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: server %d of the list: %w", file, i+1, err)
		}
		servers = append(servers, s)
	}
	if !slices.ContainsFunc(servers, func(s raft.Server) bool { return s.Suffrage == raft.Voter }) {
		return nil, fmt.Errorf("%s: no server has a vote", file)
	}
	return servers, nil
}

func parsePeer(element json.RawMessage, log hclog.Logger) (s raft.Server, err error) {
	if bytes.HasPrefix(element, []byte(`"`)) {
		return s, errors.New(`it has only an address, as with Raft protocol 2, and needs an object with "id" and "address"`)
	}
	var values map[string]json.RawMessage
	if json.Unmarshal(element, &values) != nil {
		return s, errors.New(`it must be an object with "id" and "address"`)
	}
	var p peer
	if json.Unmarshal(element, &p) != nil {
		return s, errors.New(`"id" and "address" must be in quotes, and "non_voter" must be true or false, without quotes`)
	}
	s.ID = raft.ServerID(strings.ToLower(strings.TrimSpace(p.ID))) // a node id is a UUID in lower case
	s.Address = raft.ServerAddress(strings.TrimSpace(p.Address))
	if p.NonVoter {
		s.Suffrage = raft.Nonvoter
	}
	if err := checkKeys(values, p.NonVoter, log); err != nil {
		return s, err
	}
	switch {
	case s.ID == "":
		return s, errors.New(`"id" is missing: it is in the node-id file in that server's data_dir`)
	case s.Address == "":
		return s, errors.New(`"address" is missing: it is the IP:PORT of the server port, such as "10.0.0.1:8300"`)
	case !isServerAddress(string(s.Address)): // not an error, because Raft looks a server up by its id first (see resolver)
		log.Warn("an address in the file is not the IP:PORT of a server port, so that server can be found only through gossip",
			"address", s.Address)
	}
	return s, nil
}

// checkKeys returns an error if the keys of one element contradict each other, or if an unknown key may be meant to
// change whether the server votes.
func checkKeys(values map[string]json.RawMessage, nonVoter bool, log hclog.Logger) error {
	seen := map[string]string{}
	var ignored []string
	for _, key := range slices.Sorted(maps.Keys(values)) {
		name, value := strings.ToLower(key), string(values[key])
		isKnownKey := slices.Contains([]string{"id", "address", "non_voter"}, name)
		earlierValue, isRepeated := seen[name]
		switch {
		case isKnownKey && isRepeated && earlierValue != value:
			return fmt.Errorf("key %q is written twice", name)
		case isKnownKey:
			seen[name] = value
		case contradictsVote(name, strings.ToLower(strings.Trim(value, `"`)), nonVoter):
			return fmt.Errorf(`unknown key %.64q; the keys are "id", "address" and "non_voter"`, key)
		default:
			ignored = append(ignored, key)
		}
	}
	if len(ignored) > 0 {
		log.Warn("unknown keys in the file are ignored", "keys", ignored)
	}
	return nil
}

// contradictsVote reports whether an unknown key seems to say whether the server votes, and disagrees with nonVoter.
// name and value are in lower case, without quotes.
func contradictsVote(name, value string, nonVoter bool) bool {
	switch {
	case name == "suffrage":
		votes := value == "voter" || value == "0" // raft.Voter
		return votes == nonVoter
	case strings.HasPrefix(name, "vot"): // such as "voter", where true means that the server votes
		return value != strconv.FormatBool(!nonVoter)
	case strings.Contains(name, "vot"), strings.Contains(name, "replica"): // such as "nonvoter" or "read_replica": true means no vote
		return value != strconv.FormatBool(nonVoter)
	}
	return false
}

func isServerAddress(addr string) bool {
	host, port, err := net.SplitHostPort(addr)
	if err != nil || host == "" || net.ParseIP(host).IsUnspecified() {
		return false
	}
	number, err := strconv.ParseUint(port, 10, 16)
	return err == nil && number > 0
}

func checkUnique(s raft.Server, earlier []raft.Server) error {
	for i, other := range earlier {
		switch {
		case other.ID == s.ID:
			return fmt.Errorf("server %d has the same id", i+1)
		case other.Address == s.Address:
			return fmt.Errorf("server %d has the same address", i+1)
		}
	}
	return nil
}

// checkSelf returns an error unless the list has this server. A recovery commits all entries in the server's log. So a server that is
// not listed would commit entries that the recovered cluster may not have.
func checkSelf(file string, cfg *Config, servers []raft.Server) error {
	listed := false
	for _, s := range servers {
		isSelf := string(s.ID) == cfg.NodeID
		if string(s.Address) == cfg.Address && !isSelf {
			return fmt.Errorf("%s: %s is the address of this server, whose id is %s and not %s", file, s.Address, cfg.NodeID, s.ID)
		}
		listed = listed || isSelf
	}
	if !listed {
		return fmt.Errorf("%s: the list does not include this server, whose id is %s and whose address is %s", file, cfg.NodeID, cfg.Address)
	}
	return nil
}
