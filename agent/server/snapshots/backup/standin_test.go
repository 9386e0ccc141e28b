package backup

import (
	"cmp"
	"context"
	"crypto/fips140"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"html"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
)

// refusal is an error of the S3 protocol.
type refusal struct {
	status        int
	code, message string
}

var accessDenied = &refusal{403, "AccessDenied", "Access Denied"}

// behaviour says in what a store differs from a plain bucket.
type behaviour struct {
	pathStyle       *refusal // the answer to a request with the bucket in its path
	noVirtualHosts  bool     // DNS has no names below the endpoint
	rewritesHeaders bool     // a front end changes Accept-Encoding before the signature is checked
	onlyMD5         bool     // it knows no other checksum
	onlyMarkers     bool     // it has only the first version of ListObjects
	versioned       bool
	generations     bool        // it names versions as Google does
	fakeVersionIDs  bool        // it sends version IDs, and has no calls for versions
	needsChecksum   bool        // as with Object Lock and a default retention
	retained        *refusal    // the answer to the deletion of data whose retention has not ended
	lockHeader      http.Header // is sent with such data
	demands         map[string]string
	refuses         map[string]*refusal // by the name of the permission
	damages         bool                // it stores other bytes than it has got
}

// version is one version of an object, or a delete marker.
type version struct {
	key, id        string
	data           []byte
	marker, latest bool
	retained       bool
}

// standIn is a strict store with the one bucket "backups". Its lists have pages of two entries.
type standIn struct {
	mu sync.Mutex // guards all fields
	behaviour
	versions []*version // by key, and then the newest first
	nextID   int
	uploads  int // PutObject and CopyObject
}

// useStandIn sends the backups to a new stand-in. All connections go there, whatever the endpoint is.
func (c *cluster) useStandIn(endpoint string, b behaviour) *standIn {
	c.useTestCredentials()
	s := &standIn{behaviour: b}
	server := httptest.NewUnstartedServer(s)
	if strings.HasPrefix(endpoint, "http:") {
		server.Start()
	} else {
		server.StartTLS()
	}
	c.t.Cleanup(server.Close)
	toStandIn := func(t *http.Transport) {
		t.Proxy, t.DisableKeepAlives = nil, false
		c.t.Cleanup(t.CloseIdleConnections)
		if server.TLS != nil {
			t.TLSClientConfig = server.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
			t.TLSClientConfig.ServerName = "example.com"
		}
		t.DialContext = func(ctx context.Context, _, addr string) (net.Conn, error) {
			if b.noVirtualHosts && strings.HasPrefix(addr, "backups.") {
				return nil, &net.DNSError{Err: "no such host", Name: addr, IsNotFound: true}
			}
			return new(net.Dialer).DialContext(ctx, "tcp", server.Listener.Addr().String())
		}
	}
	c.s = Settings{Interval: time.Hour, Keep: 3, Bucket: "backups", Prefix: "the site/a+b/", Endpoint: endpoint, Region: "eu-central-1"}
	c.open = func(ctx context.Context, s Settings) (store, error) {
		return openBucket(ctx, s, c.cfg.TempDir, toStandIn)
	}
	return s
}

// change calls edit while no request is served.
func (s *standIn) change(edit func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	edit()
}

// stored returns the names of all versions and delete markers, without their folder.
func (s *standIn) stored() (names []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, v := range s.versions {
		names = append(names, v.key[strings.LastIndex(v.key, "/")+1:])
	}
	return names
}

func (s *standIn) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.serve(w, r, body); e != nil {
		w.WriteHeader(e.status)
		fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", e.code, html.EscapeString(e.message))
	}
}

func (s *standIn) serve(w http.ResponseWriter, r *http.Request, body []byte) *refusal {
	key := strings.TrimPrefix(r.URL.Path, "/")
	if !strings.HasPrefix(r.Host, "backups.") {
		if s.pathStyle != nil {
			return s.pathStyle
		}
		var name string
		if name, key, _ = strings.Cut(key, "/"); name != "backups" {
			return &refusal{404, "NoSuchBucket", "The specified bucket does not exist"}
		}
	}
	if s.rewritesHeaders {
		r.Header.Set("Accept-Encoding", r.Header.Get("Accept-Encoding")+",gzip(gfe)")
	}
	if !hasGoodSignature(r) {
		return &refusal{403, "SignatureDoesNotMatch", "Access denied."}
	}
	q := r.URL.Query()
	if s.generations && q.Has("x-id") {
		return &refusal{400, "InvalidArgument", "Invalid query parameter(s): [x-id]"}
	}
	usesVersions := q.Has("versions") || q.Has("versionId")
	if usesVersions && (s.fakeVersionIDs || s.generations) {
		return &refusal{501, "NotImplemented", "Not implemented"}
	}
	permit := func(permission string, do func() *refusal) *refusal {
		if e := s.refuses[permission]; e != nil {
			return e
		}
		return do()
	}
	id := q.Get("versionId")
	if s.generations {
		id = q.Get("generation")
	}
	switch {
	case q.Has("versions"):
		return permit("ListBucketVersions", func() *refusal { return s.listVersions(w, q) })
	case key == "":
		return permit("ListBucket", func() *refusal { return s.listObjects(w, q) })
	case r.Method == http.MethodPut:
		return permit("PutObject", func() *refusal { return s.put(w, r, key, body) })
	case r.Method == http.MethodDelete && id != "":
		return permit("DeleteObjectVersion", func() *refusal { return s.deleteVersion(key, id) })
	case r.Method == http.MethodDelete:
		return permit("DeleteObject", func() *refusal { return s.delete(w, key) })
	}
	return permit("GetObject", func() *refusal { return s.get(w, key, id) })
}

var signedHeaders = regexp.MustCompile(`SignedHeaders=([^,]+)`)

// hasGoodSignature signs the request again, as it has arrived.
func hasGoodSignature(r *http.Request) bool {
	names := signedHeaders.FindStringSubmatch(r.Header.Get("Authorization"))
	at, err := time.Parse("20060102T150405Z", r.Header.Get("X-Amz-Date"))
	if names == nil || err != nil {
		return false
	}
	signed := strings.Split(names[1], ";")
	again := &http.Request{Method: r.Method, Host: r.Host, URL: new(*r.URL), Header: http.Header{}}
	for name, values := range r.Header {
		if lower := strings.ToLower(name); slices.Contains(signed, lower) || strings.HasPrefix(lower, "x-amz-") {
			again.Header[name] = values
		}
	}
	again.ContentLength = r.ContentLength
	again.Header.Del("Content-Length")
	signer := v4.NewSigner(func(o *v4.SignerOptions) { o.DisableURIPathEscaping = true })
	credentials := aws.Credentials{AccessKeyID: accessKey, SecretAccessKey: secretKey, SessionToken: sessionToken}
	err = signer.SignHTTP(r.Context(), credentials, again, r.Header.Get("X-Amz-Content-Sha256"), "s3", "eu-central-1", at)
	return err == nil && again.Header.Get("Authorization") == r.Header.Get("Authorization")
}

func (s *standIn) live(key string) *version {
	for _, v := range s.versions {
		if v.key == key && v.latest && !v.marker {
			return v
		}
	}
	return nil
}

func (s *standIn) add(v *version) *version {
	s.nextID++
	v.id, v.latest = strconv.Itoa(s.nextID), true
	for _, old := range s.versions {
		old.latest = old.latest && old.key != v.key
	}
	s.versions = slices.Insert(s.versions, 0, v)
	slices.SortStableFunc(s.versions, func(x, y *version) int { return cmp.Compare(x.key, y.key) })
	return v
}

func (s *standIn) nameVersion(w http.ResponseWriter, v *version) {
	switch {
	case s.generations:
		w.Header().Set("X-Goog-Generation", v.id)
	case s.versioned || s.fakeVersionIDs:
		w.Header().Set("X-Amz-Version-Id", v.id)
	}
}

func (s *standIn) put(w http.ResponseWriter, r *http.Request, key string, body []byte) *refusal {
	for name, value := range s.demands {
		if r.Header.Get(name) != value {
			return &refusal{403, "AccessDenied", "not authorized to perform: s3:PutObject with an explicit deny in a resource-based policy"}
		}
	}
	if source, _ := url.PathUnescape(r.Header.Get("X-Amz-Copy-Source")); source != "" {
		body = s.live(strings.TrimPrefix(source, "backups/")).data
		defer fmt.Fprint(w, "<CopyObjectResult/>")
	} else if e := s.checkSums(r.Header, body); e != nil {
		return e
	}
	if s.damages {
		body[len(body)/2] ^= 1
	}
	s.uploads++
	s.nameVersion(w, s.add(&version{key: key, data: body, retained: s.retained != nil}))
	return nil
}

func (s *standIn) checkSums(h http.Header, body []byte) *refusal {
	var short [md5.Size]byte
	fips140.WithoutEnforcement(func() { short = md5.Sum(body) })
	long := sha256.Sum256(body)
	found := false
	for name, sum := range map[string][]byte{"Content-Md5": short[:], "X-Amz-Checksum-Sha256": long[:]} {
		if h.Get(name) != "" && h.Get(name) != base64.StdEncoding.EncodeToString(sum) {
			return &refusal{400, "BadDigest", "The checksum you specified did not match what we received."}
		}
		found = found || h.Get(name) != ""
	}
	for name := range h {
		isNewer := strings.Contains(name, "-Checksum-") || name == "X-Amz-Trailer"
		if isNewer && s.onlyMD5 {
			return &refusal{400, "InvalidArgument", "Unsupported header '" + name + "' received for this API call."}
		}
	}
	if s.needsChecksum && !found {
		return &refusal{400, "InvalidRequest",
			"Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters"}
	}
	return nil
}

func (s *standIn) get(w http.ResponseWriter, key, id string) *refusal {
	v := s.live(key)
	if i := slices.IndexFunc(s.versions, func(v *version) bool { return v.key == key && v.id == id }); i >= 0 {
		v = s.versions[i]
	}
	if v == nil {
		return &refusal{404, "NoSuchKey", "The specified key does not exist."}
	}
	s.nameVersion(w, v)
	if v.retained {
		maps.Copy(w.Header(), s.lockHeader)
	}
	w.Write(v.data)
	return nil
}

func (s *standIn) delete(w http.ResponseWriter, key string) *refusal {
	v := s.live(key)
	switch {
	case s.versioned && !s.generations:
		s.nameVersion(w, s.add(&version{key: key, marker: true}))
		w.Header().Set("X-Amz-Delete-Marker", "true")
	case v == nil:
	case s.versioned:
		v.latest = false
	default:
		return s.deleteVersion(key, v.id)
	}
	return nil
}

// deleteVersion makes the next version the latest, so an object comes back if its delete marker goes first.
func (s *standIn) deleteVersion(key, id string) *refusal {
	i := slices.IndexFunc(s.versions, func(v *version) bool { return v.key == key && v.id == id })
	if i < 0 {
		return &refusal{404, "NoSuchVersion", "The specified version does not exist."}
	}
	gone := s.versions[i]
	if gone.retained {
		return s.retained
	}
	s.versions = slices.Delete(s.versions, i, i+1)
	if gone.latest && i < len(s.versions) && s.versions[i].key == key {
		s.versions[i].latest = true
	}
	return nil
}

const pageSize = 2

func (s *standIn) listObjects(w http.ResponseWriter, q url.Values) *refusal {
	after := q.Get("continuation-token")
	if s.onlyMarkers {
		after = q.Get("marker")
	}
	rest := slices.DeleteFunc(slices.Clone(s.versions), func(v *version) bool {
		return v != s.live(v.key) || !strings.HasPrefix(v.key, q.Get("prefix")) || v.key <= after
	})
	fmt.Fprintf(w, "<ListBucketResult><IsTruncated>%t</IsTruncated>", len(rest) > pageSize)
	if len(rest) > pageSize && !s.onlyMarkers {
		fmt.Fprintf(w, "<NextContinuationToken>%s</NextContinuationToken>", rest[pageSize-1].key)
	}
	for _, v := range rest[:min(pageSize, len(rest))] {
		fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size></Contents>", v.key, len(v.data))
	}
	fmt.Fprint(w, "</ListBucketResult>")
	return nil
}

func (s *standIn) listVersions(w http.ResponseWriter, q url.Values) *refusal {
	last := slices.IndexFunc(s.versions, func(v *version) bool { return v.key == q.Get("key-marker") && v.id == q.Get("version-id-marker") })
	rest := slices.DeleteFunc(slices.Clone(s.versions[last+1:]), func(v *version) bool { return !strings.HasPrefix(v.key, q.Get("prefix")) })
	fmt.Fprintf(w, "<ListVersionsResult><IsTruncated>%t</IsTruncated>", len(rest) > pageSize)
	if len(rest) > pageSize {
		v := rest[pageSize-1]
		fmt.Fprintf(w, "<NextKeyMarker>%s</NextKeyMarker><NextVersionIdMarker>%s</NextVersionIdMarker>", v.key, v.id)
	}
	for _, v := range rest[:min(pageSize, len(rest))] {
		element := "Version"
		if v.marker {
			element = "DeleteMarker"
		}
		fmt.Fprintf(w, "<%s><Key>%s</Key><VersionId>%s</VersionId><IsLatest>%t</IsLatest></%[1]s>", element, v.key, v.id, v.latest)
	}
	fmt.Fprint(w, "</ListVersionsResult>")
	return nil
}
