package api

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

// A trial tries one limit of the manual with the size n, and returns the refusal.
type trial func(n int) error

// statedLimits returns the numbers in the table of limits.md, by the first cell of their row, and the status that the row names.
func statedLimits(t *testing.T) (limits map[string][]int, status map[string]string) {
	page, err := os.ReadFile("../../docs/reference/limits.md")
	harness.Must(t, err)
	limits, status = map[string][]int{}, map[string]string{}
	for line := range strings.Lines(string(page)) {
		cells := strings.Split(line, "|")
		if len(cells) != 6 {
			continue
		}
		row := strings.TrimSpace(cells[1])
		for _, m := range regexp.MustCompile(` (\d[\d,]*)( [KM]iB)?`).FindAllStringSubmatch(cells[2], -1) {
			n, _ := strconv.Atoi(strings.ReplaceAll(m[1], ",", ""))
			limits[row] = append(limits[row], n<<map[string]int{" KiB": 10, " MiB": 20}[m[2]])
		}
		status[row] = regexp.MustCompile(`\b[45]\d\d\b`).FindString(cells[4])
	}
	return limits, status
}

// TestLimitsAsStated tries each number in the table of limits, and one more.
func TestLimitsAsStated(t *testing.T) {
	t.Parallel()
	c := harness.New(t, t.TempDir())
	s := c.AddServer("s1")
	fast(s)
	s.Set(object{"acl": object{"enabled": true, "tokens": object{"initial_management": "root", "default": "root"}}})
	harness.Must(t, s.Start("-authority"))
	// request sends a request from the address with the number from, on a connection that stays open.
	request := func(from int, text string) error {
		conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(c.IP(from))}}).Dial("tcp", s.Addr(harness.HTTPPort))
		harness.Must(t, err)
		t.Cleanup(func() { conn.Close() })
		conn.SetDeadline(time.Now().Add(harness.Patience))
		conn.Write([]byte(text)) // the agent may refuse before it has read all
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			return err
		}
		if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
			return fmt.Errorf("status %d: %s", resp.StatusCode, body)
		}
		return nil
	}
	send := func(method, path string, body any) error {
		text, isText := body.(string)
		if !isText {
			b, _ := json.Marshal(body)
			text = string(b)
		}
		return request(199, fmt.Sprintf("%s /v1/%s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s", method, path, len(text), text))
	}
	fill := func(text string, n int) string { return text + strings.Repeat(" ", n-len(text)) }
	letters := func(n int) string { return strings.Repeat("a", n) }
	op := func(verb, key string) object { return object{"KV": object{"Verb": verb, "Key": key}} }
	service := func(key string, value object) error {
		return send("PUT", "agent/service/register", object{"Name": "web", key: value})
	}
	filter := func(text string) error { return send("GET", "catalog/nodes?filter="+url.QueryEscape(text), "") }
	validate := func(text string) error {
		file := filepath.Join(t.TempDir(), "a.json")
		harness.Must(t, os.WriteFile(file, []byte(text), 0o600))
		_, err := c.OK(c.Dir, "validate", "-partial", file)
		return err
	}
	const header = "GET /v1/agent/version HTTP/1.1\r\nHost: localhost\r\nX: "
	harness.Must(t, harness.Poll("the CA", func() error { return send("PUT", "authority/join-token", "") }))

	trials := map[string][]trial{
		"a configuration file": {func(n int) error { return validate(fill(`{"data_dir": "data"}`, n)) }},
		"the header of a request to the API, with its URL": {func(n int) error {
			return request(200, header+letters(n+4<<10-len(header)-4)+"\r\n\r\n")
		}},
		"the body of a request to the API": {func(n int) error { return send("PUT", "session/create", fill(`{"NodeChecks": []}`, n)) }},
		"the value of a key": {func(n int) error {
			defer send("DELETE", "kv/large", "")
			return send("PUT", "kv/large", letters(n))
		}},
		"a transaction": {
			func(n int) error { return send("PUT", "txn", fill(`[{"KV": {"Verb": "delete", "Key": "x"}}]`, n)) },
			func(n int) error { return send("PUT", "txn", slices.Repeat([]object{op("delete", "x")}, n)) },
		},
		"the keys that a transaction lists (`get-tree`)": {func(n int) error {
			const times = 126 // that all keys are listed again; the keys below a/ are the rest
			var keys []object
			for i := range n / times {
				keys = append(keys, op("set", fmt.Sprint(map[bool]string{true: "a/", false: "b/"}[i < n%times], i)))
			}
			harness.Must(t, send("DELETE", "kv/?recurse", ""))
			for part := range slices.Chunk(keys, 128) {
				harness.Must(t, send("PUT", "txn", part))
			}
			return send("PUT", "txn", append(slices.Repeat([]object{op("get-tree", "")}, 1+times), op("get-tree", "a/")))
		}},
		"a prepared query": {
			func(n int) error { // the servers count the fields that a client leaves out, and name the size
				query := func(tag int) error {
					return send("POST", "query", object{"Name": fmt.Sprint(n), "Service": object{"Service": "x", "Tags": []string{letters(tag)}}})
				}
				size, _ := strconv.Atoi(regexp.MustCompile(`has (\d+) bytes`).FindStringSubmatch(fmt.Sprint(query(n)))[1])
				return query(n - (size - n))
			},
			func(n int) error {
				return send("POST", "query", object{"Name": fmt.Sprint(n), "Service": object{"Service": "x"}, "Template": object{"Type": "name_prefix_match", "Regexp": letters(n)}})
			},
		},
		"`?filter=`":          {func(n int) error { return filter(fill(strings.Repeat("ID==a or ", n/9-1)+"ID==a", n)) }},
		"parameters in a URL": {func(n int) error { return send("GET", "catalog/nodes?"+strings.Repeat("a&", n), "") }},
		"connections to the API from one address": {func(n int) (err error) {
			if runtime.GOOS == "linux" { // where the agent knows that we are operators
				n += 16
			}
			for i := 0; i < n && err == nil; i++ {
				err = request(201+n%2, header+"\r\n\r\n")
			}
			return err
		}},
		"metadata of a service, and `node_meta`": {
			func(n int) error {
				meta := object{}
				for i := range n {
					meta[fmt.Sprint("k", i)] = "v"
				}
				return service("Meta", meta)
			},
			func(n int) error { return service("Meta", object{letters(n): "v"}) },
			func(n int) error { return service("Meta", object{"k": letters(n)}) },
		},
		"settings in the `Proxy` of a service": {func(n int) error {
			return service("Proxy", object{"Config": json.RawMessage(strings.Repeat(`{"a":`, n) + "1" + strings.Repeat("}", n))})
		}},
		"the name of a node": {func(n int) error { return validate(`{"data_dir": "data", "node_name": "` + letters(n) + `"}`) }},
		"a user event": {func(n int) error { // the name is sent twice
			return errors.Join(send("PUT", "event/fire/e", letters(n-1)), send("PUT", "event/fire/"+letters(n-4)+"?node=a&service=a&tag=a", "a"))
		}},
		"the token of a login, or of an agent with `auto_config`": {func(n int) error {
			harness.Must(t, send("PUT", "acl/auth-method", object{"Name": fmt.Sprint(n), "Type": "jwt", "Config": object{"JWTValidationPubKeys": []string{publicKey}, "BoundAudiences": []string{"a"}}}))
			if err := send("POST", "acl/login", object{"AuthMethod": fmt.Sprint(n), "BearerToken": letters(n)}); strings.Contains(fmt.Sprint(err), "more than") {
				return err
			}
			return nil // it is refused, but not for its size
		}},
		"join tokens": {
			nil, // a thousand writes take too long: see the tests of agent/server/state
			func(n int) error { return send("PUT", "authority/join-token", object{"Uses": n}) },
			func(n int) error { return send("PUT", "authority/join-token", object{"TTL": fmt.Sprint(24*n, "h")}) },
		},
		"the output of a check": {func(n int) error {
			harness.Must(t, send("PUT", "agent/check/register", object{"Name": "c", "TTL": "1h"}))
			harness.Must(t, send("PUT", "agent/check/update/c", object{"Status": "passing", "Output": letters(n)}))
			var checks map[string]struct{ Output string }
			harness.Must(t, s.GetJSON("/v1/agent/checks", &checks))
			if checks["c"].Output != letters(n) {
				return errors.New("it is cut")
			}
			return nil
		}},
		"connections to a server from one address": {nil}, // nothing is refused: see the tests of rpc
	}
	limits, status := statedLimits(t)
	if len(limits) != len(trials) {
		t.Errorf("the page has %d rows with numbers, and the test knows %d", len(limits), len(trials))
	}
	for row, numbers := range limits {
		if len(numbers) != len(trials[row]) {
			t.Errorf("%s: the page has the limits %v, and the test tries %d", row, numbers, len(trials[row]))
			continue
		}
		for i, try := range trials[row] {
			if try == nil {
				continue
			}
			if err := try(numbers[i]); err != nil {
				t.Errorf("%s: %d is refused: %.300s", row, numbers[i], err)
			}
			if err := try(numbers[i] + 1); err == nil || !strings.Contains(err.Error(), status[row]) {
				t.Errorf("%s: %d gives %.300v, want a refusal %s", row, numbers[i]+1, err, status[row])
			}
		}
	}
}

const publicKey = `-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEN3UGZYBBC8dqhcHekX6NV3b+1Haz
wCMoZCJTOGhFQMS3ji2UdzQWtSalkOhyMUKloHgdVuZH7qxjbJ8wheQLiw==
-----END PUBLIC KEY-----`
