package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/auth"
	"github.com/aws/smithy-go/encoding/httpbinding"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"lictor/agent/config/awsapi"
)

// This file sends the requests of the S3 protocol. It uses only the endpoint rules of Amazon's package s3, because
// s3.Client would make the program several megabytes larger.

const (
	maxAnswer = 16 << 20 // bytes of XML; a page of a list has 1000 names
	// continueFrom is the size from which an upload uses "Expect: 100-continue", and is sent only after the store has
	// accepted its headers. Otherwise a refusal would look like a broken connection.
	continueFrom = 2 << 20
	// maxSkew is the clock difference between the store and this server from which a refusal is attributed to the clocks.
	maxSkew = 4 * time.Minute
)

// request is one call of the S3 protocol.
type request struct {
	permission string // the S3 permission that the call needs, for error messages
	method     string
	key        string // the name of the object; "" for a call about the bucket
	query      url.Values
	header     http.Header
	upload     *upload // nil if there is no body
	into       any     // gets the XML of the answer, if not nil
	download   bool    // the caller reads and closes the body of the answer
}

// upload is the body of a request. Each attempt reads it from its beginning.
type upload struct {
	data   io.ReaderAt
	size   int64
	sha256 []byte
}

// call sends a request, with retries, and explains its error. Self-hosted stores seldom have a host name for each
// bucket, so path-style addressing is tried first. If the store refuses that style, call repeats the request in
// virtual-hosted style.
func (b *bucket) call(ctx context.Context, r request) (*http.Response, error) {
	var answer *http.Response
	send := func() (err error) {
		answer, err = b.send(ctx, r)
		return err
	}
	err := awsapi.Retry(ctx, b.retryer, send)
	mayChangeStyle := b.pathStyle && b.settings.AddressingStyle == ""
	if refused, ok := errors.AsType[*bucketError](err); ok && mayChangeStyle && refused.matches(wrongStyle) {
		b.pathStyle = false
		err = awsapi.Retry(ctx, b.retryer, send)
	}
	return answer, b.explain(err)
}

// send makes one attempt.
func (b *bucket) send(ctx context.Context, r request) (*http.Response, error) {
	signed, err := b.signedRequest(ctx, r)
	if err != nil {
		return nil, err
	}
	answer, err := b.client.Do(signed)
	if err != nil {
		return nil, &smithyhttp.RequestSendError{Err: err}
	}
	accepted := answer.StatusCode/100 == 2
	if accepted && r.download {
		return answer, nil
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(io.LimitReader(answer.Body, maxAnswer))
	if accepted && err != nil {
		return nil, &smithyhttp.RequestSendError{Err: err}
	}
	var failure errorDocument
	_ = xml.Unmarshal(body, &failure) // the status is enough if there is no message
	switch {
	case !accepted:
		return nil, b.correctClock(b.refusal(r.permission, answer.StatusCode, failure), answer.Header)
	case failure.XMLName.Local == "Error": // Amazon may send the status 200 before it knows that the request fails
		return nil, b.refusal(r.permission, http.StatusInternalServerError, failure)
	case r.into != nil && xml.Unmarshal(body, r.into) != nil: // the answer is not from an S3 store
		return nil, &bucketError{bucket: b.settings.Bucket, permission: r.permission, status: answer.StatusCode}
	}
	return answer, nil
}

// signedRequest returns the HTTP request for r, with the credentials that are valid at this time.
func (b *bucket) signedRequest(ctx context.Context, r request) (*http.Request, error) {
	loc, err := b.locate(ctx, r.key)
	if err != nil {
		return nil, err
	}
	loc.url.RawQuery = r.query.Encode()
	out, err := http.NewRequestWithContext(ctx, r.method, loc.url.String(), nil)
	if err != nil {
		return nil, err
	}
	maps.Copy(out.Header, r.header)
	payloadHash := sha256.New().Sum(nil)
	if r.upload != nil {
		out.Body, out.ContentLength = io.NopCloser(io.NewSectionReader(r.upload.data, 0, r.upload.size)), r.upload.size
		payloadHash = r.upload.sha256
	}
	out.Header.Set("X-Amz-Content-Sha256", hex.EncodeToString(payloadHash))
	signer := v4.NewSigner(func(o *v4.SignerOptions) { o.DisableURIPathEscaping = true })
	err = signer.SignHTTP(ctx, b.currentCredentials(ctx), out, hex.EncodeToString(payloadHash),
		loc.service, loc.region, time.Now().Add(b.skew))
	if err != nil {
		return nil, err
	}
	// These headers are not signed, because Google's front end and other proxies change them.
	out.Header.Set("User-Agent", "lictor")
	out.Header.Set("Accept-Encoding", "identity") // without it, net/http would decompress a backup that is labelled as gzip
	if out.ContentLength >= continueFrom {
		out.Header.Set("Expect", "100-continue")
	}
	return out, nil
}

// location is where a request goes, and for what it is signed.
type location struct {
	url             url.URL
	service, region string
}

// locate returns the location of an object, or of the bucket if key is "".
func (b *bucket) locate(ctx context.Context, key string) (location, error) {
	parameters := b.endpoint
	parameters.ForcePathStyle = &b.pathStyle
	found, err := s3.NewDefaultEndpointResolverV2().ResolveEndpoint(ctx, parameters)
	if err != nil {
		return location{}, fmt.Errorf("find the address of the bucket %s: %w", b.settings.Bucket, err)
	}
	loc := location{url: found.URI, service: "s3", region: aws.ToString(parameters.Region)}
	loc.url.RawPath = smithyhttp.JoinPath(found.URI.EscapedPath(), "/"+httpbinding.EscapePath(key, false))
	loc.url.Path = smithyhttp.JoinPath(found.URI.Path, "/"+key)
	schemes, _ := auth.GetAuthOptions(&found.Properties)
	for _, scheme := range schemes {
		if scheme.SchemeID == "sigv4" {
			service, _ := smithyhttp.GetSigV4SigningName(&scheme.SignerProperties)
			region, _ := smithyhttp.GetSigV4SigningRegion(&scheme.SignerProperties)
			loc.service, loc.region = cmp.Or(service, loc.service), cmp.Or(region, loc.region)
		}
	}
	return loc, nil
}

// correctClock returns the refusal as an error. If clock skew has caused the refusal, it marks the error as retryable, and the next
// attempt is signed with the store's time.
func (b *bucket) correctClock(refusal *bucketError, header http.Header) error {
	storeTime, err := http.ParseTime(header.Get("Date"))
	mayBeTheClock := refusal.code == "RequestTimeTooSkewed" || refusal.code == "SignatureDoesNotMatch"
	if err != nil || !mayBeTheClock || (time.Until(storeTime)-b.skew).Abs() < maxSkew {
		return refusal
	}
	b.skew = time.Until(storeTime)
	return correctedError{refusal}
}

// correctedError is a refusal whose cause has been corrected, so that a retry may succeed.
type correctedError struct{ error }

func (e correctedError) Unwrap() error { return e.error }

// RetryableError tells Amazon's library to try again.
func (correctedError) RetryableError() bool { return true }
