package routes

import (
	"strings"
	"testing"

	"lictor/test/consul"
)

// parameters has the queries that try a parameter: good values, an empty one, and bad ones. +NAME includes another entry.
// The language of ?filter has its own test.
var parameters = map[string]string{
	"all":         "pretty ns={,default,other} +partition",
	"partition":   "partition={,default,other}",
	"read":        "+dc +consistency +blocking",
	"dc":          "dc={dc1,DC1,,nowhere}",
	"consistency": "stale{,=false,&consistent} consistent{,=false} leader max_stale={1h,0s,-1s,,x}",
	"blocking":    "wait=1ms&index={0,1,999999,,-1,x} wait={,-1s,5,x}",
	"cached":      "cached{,=false,&stale,&consistent}",
	"filter":      "filter={,(,Nothing==1}",
	"near":        "near={far,full,_agent,_ip,none,}",
	"node-meta":   "node-meta={rack:r1,RACK:R1,rack:r1&node-meta=os:linux,rack:r1&node-meta=rack:r2,rack:none,rack,empty:,:,url:a:b,}",
	"tag":         "tag={a,A,a&tag=b,a&tag=none,none,!a,}",
	"passing":     "passing{,=true,=1,=false,=x}",
	"peer":        "peer={,none}",
	"merge":       "merge-central-config{,=x}",
	"segment":     "segment={,_all,x}",
	"wan":         "wan{,=1,=true,=false,=x,=1&segment=x}",
	"format":      "format={text,json,,x}",
	"metrics":     "format={prometheus,,x}",
	"hash":        "hash={x,} hash=x&wait={1ms,x} wait=x",
	"log":         "loglevel={debug,,x} logjson",
	"prune":       "prune{,=false}",
	"enable":      "enable={true,1,false,,x} enable=true&reason={why,}",
	"note":        "note={text,}",
	"replace":     "replace-existing-checks{,=true,=1,=false,=x}",

	"recurse": "recurse{,=true,=false,=x}",
	"raw":     "raw{,=true,=false,&recurse,&keys}",
	"keys":    "keys{,=true,=false,&recurse} keys&separator={/,,ul} separator=/",
	"flags":   "flags={7,18446744073709551615,18446744073709551616,-1,,x}",
	"cas":     "cas={<index>,0,1,-1,,x}",
	"lock":    "acquire={<session>," + noID + ",,x} release={<session>," + noID + ",,x} acquire=<session>&{cas=0,release=<session>}",

	"limit":   "limit={9,0,-1,,x}",
	"connect": "connect{,=true,=false,=x}",
	"event":   "name={deploy,DEPLOY,none,} node={c1,(} service={web,(} tag=a",
	"fire":    "node={c1,,(} service={web,,(} tag=a service=web&tag={a,,(}",
	"keyring": "relay-factor={1,6,-1,,x} local-only={false,,x}",
	"raft":    "id={none,} address={<server>:1,,x} id=a&address=b",
	"global":  "global{,=true,=x}",

	"policy":      "policy={<policy>," + noID + ",,x}",
	"role":        "role={<role>," + noID + ",,x,<role>&policy=<policy>}",
	"authmethod":  "authmethod={full,FULL,none,}",
	"servicename": "servicename={web,none,}",
	"expanded":    "expanded{,=true,=false,=x}",

	"match":  "name=a&by={source,destination,,x} by=source&name={,a&name=b,a/b,a/b/c/d}",
	"source": "destination=b&source={a,} source=a&destination= source=a&destination=b&source-type={consul,,x}",
}

// noID is an ID that no object has.
const noID = "00000000-0000-0000-0000-000000000abc"

// parameterSince has the first release of Consul that knows a parameter.
var parameterSince = map[string]string{"partition": "1.11", "expanded": "1.12", "peer": "1.13", "servicename": "1.17"}

// queriesOf returns the queries for those of the named parameters that a release of Consul knows.
func queriesOf(t *testing.T, release consul.Release, names string) (queries []string) {
	t.Helper()
	for name := range strings.FieldsSeq(names) {
		if parameters[name] == "" {
			t.Fatalf("unknown parameter %q", name)
		}
		if since := parameterSince[name]; since != "" && release.Before(since) {
			continue
		}
		for word := range strings.FieldsSeq(parameters[name]) {
			if included, ok := strings.CutPrefix(word, "+"); ok {
				queries = append(queries, queriesOf(t, release, included)...)
			} else {
				queries = append(queries, expand(word)...)
			}
		}
	}
	return queries
}
