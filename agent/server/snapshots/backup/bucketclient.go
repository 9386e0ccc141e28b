package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/fips140"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/logging"
	"github.com/aws/smithy-go/middleware"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"lictor/agent/config/awsapi"
	"lictor/internal/text/plural"
)

// This file sets up the S3 client of the AWS SDK, so that it also works with the stores of other providers.
//
// These are the values of backup.s3.endpoint for other providers. The region is "auto" for the first two, and otherwise REGION.
//   - Google Cloud Storage: https://storage.googleapis.com
//   - Cloudflare R2: https://ACCOUNT.r2.cloudflarestorage.com
//   - Backblaze B2: https://s3.REGION.backblazeb2.com
//   - Alibaba OSS: https://oss-REGION.aliyuncs.com
//   - Tencent COS: https://cos.REGION.myqcloud.com

// defaultRegion is for stores without regions, because a signature needs one.
const defaultRegion = "us-east-1"

// maxAnswer limits a response that is not a backup, in bytes. A page of a list has 1000 names.
const maxAnswer = 16 << 20

// minFIPSSecret is the shortest secret key for fips140=only. The signing key is "AWS4" followed by the secret, and a
// signing key of less than 112 bits causes a panic in that mode.
const minFIPSSecret = 10

// openBucket looks for the credentials as Amazon's tools do. Each backup calls it, so new credentials need no reload.
func openBucket(ctx context.Context, s Settings, tempDir string, transport ...func(*http.Transport)) (store, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	options := []func(*config.LoadOptions) error{
		config.WithRegion(s.Region),
		config.WithLogger(logging.Nop{}),
		config.WithHTTPClient(awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) {
			t.DisableKeepAlives = true
		}).WithTransportOptions(transport...)),
	}
	if s.Endpoint == "" { // the bucket is Amazon's, so an EC2 machine may supply the region
		options = append(options, config.WithEC2IMDSRegion())
	} else {
		options = append(options, config.WithDefaultRegion(defaultRegion))
	}
	cfg, err := config.LoadDefaultConfig(ctx, options...)
	if err != nil {
		return nil, fmt.Errorf("find the S3 region and credentials: %w", err)
	}
	// The error of Retrieve is not passed on: it can quote the output of a credential_process.
	credentials, err := cfg.Credentials.Retrieve(ctx)
	if err != nil {
		return nil, errors.New("no S3 credentials found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, " +
			"write ~/.aws/credentials, or give the machine a role")
	}
	if fips140.Enforced() && len(credentials.SecretAccessKey) < minFIPSSecret {
		return nil, fmt.Errorf("the S3 secret key is too short for fips140=only: use one with at least %s",
			plural.Count(minFIPSSecret, "character"))
	}
	b := &bucket{settings: s, tempDir: tempDir, pathStyle: s.beginsWithPathStyle(), source: cfg.Credentials, credentials: credentials}
	b.client = newClient(ctx, s, cfg)
	return b, nil
}

// beginsWithPathStyle reports whether the first request has the name of the bucket in its path.
func (s Settings) beginsWithPathStyle() bool {
	return s.AddressingStyle == "path" || s.AddressingStyle == "" && s.Endpoint != ""
}

// newClient returns the client for a bucket. It sends no request.
func newClient(ctx context.Context, s Settings, cfg aws.Config) *s3.Client {
	return s3.NewFromConfig(cfg, func(o *s3.Options) {
		// For the SDK alone, an empty AWS_ENDPOINT_URL would hide the URL in Amazon's configuration file.
		if endpoint := cmp.Or(s.Endpoint, awsapi.ConfiguredURL(ctx, cfg, "S3")); endpoint != "" {
			o.BaseEndpoint = &endpoint
			// The SDK refuses a region that could not be part of a host name. With an endpoint, only the signature needs the region.
			if o.Region != "" && !smithyhttp.ValidHostLabel(o.Region) || strings.HasPrefix(o.Region, "-") {
				s3.WithSigV4SigningRegion(o.Region)(o)
				o.Region = defaultRegion
			}
		}
		o.UseARNRegion = true // an access point may be in another region
		o.DisableS3ExpressSessionAuth = new(true)
		o.AuthSchemePreference = nil // AWS_AUTH_SCHEME_PREFERENCE could make the SDK send requests without a signature
		// Many stores refuse the checksums and trailers that the SDK sends by default.
		o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
		o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
		o.APIOptions = append(o.APIOptions, adaptToAllStores)
	})
}

// call calls an operation of b.client, and explains its error. permission is the S3 permission that the operation needs.
//
// Self-hosted stores seldom have a host name for each bucket, so path-style addressing is tried first. If the store refuses that style,
// call repeats the request in virtual-hosted style.
func call[In, Out any](ctx context.Context, b *bucket, permission string,
	operation func(context.Context, In, ...func(*s3.Options)) (Out, error), request In, options ...func(*s3.Options),
) (Out, error) {
	options = append(options, func(o *s3.Options) {
		o.UsePathStyle = b.pathStyle
		o.HTTPClient = watchedClient{o.HTTPClient, b.settings.Bucket}
		o.Credentials = aws.CredentialsProviderFunc(b.currentCredentials) // as an option of the client, it would run in another goroutine
	})
	response, err := operation(ctx, request, options...)
	err = b.explain(permission, err)
	mayChangeStyle := b.pathStyle && b.settings.AddressingStyle == ""
	if refused, ok := errors.AsType[*bucketError](err); ok && mayChangeStyle && refused.matches(wrongStyle) {
		b.pathStyle = false
		response, err = operation(ctx, request, options...)
		err = b.explain(permission, err)
	}
	return response, err
}

// adaptToAllStores changes the steps in which the SDK sends a request.
func adaptToAllStores(stack *middleware.Stack) error {
	// Google's front end and other proxies change Accept-Encoding, so exchange sets it after the request is signed.
	_, removeErr := stack.Finalize.Remove("DisableAcceptEncodingGzip")
	// Over TLS, the SDK would leave the body of an upload unsigned.
	_, swapErr := stack.Finalize.Swap("ComputePayloadHash", &v4.ComputePayloadSHA256{})
	return errors.Join(removeErr, swapErr,
		setQuery("x-id", "")(stack), // Google refuses this parameter
		stack.Deserialize.Add(middleware.DeserializeMiddlewareFunc("exchange", exchange), middleware.After))
}

// exchange sends a signed request. Unless the response is a backup, exchange reads it, so that its size is limited, and so that a
// connection that breaks during the response counts as a connection error.
//
// It removes the modification times from the response. Lictor does not use them, and the SDK fails if their format is not Amazon's.
func exchange(ctx context.Context, in middleware.DeserializeInput, next middleware.DeserializeHandler,
) (middleware.DeserializeOutput, middleware.Metadata, error) {
	header := in.Request.(*smithyhttp.Request).Header
	header.Set("User-Agent", "lictor")
	header.Set("Accept-Encoding", "identity") // without it, net/http would decompress a backup that is labelled as gzip
	out, metadata, err := next.HandleDeserialize(ctx, in)
	if err != nil {
		return out, metadata, err
	}
	response := out.RawResponse.(*smithyhttp.Response)
	response.Header.Del("Last-Modified")
	accepted := response.StatusCode/100 == 2
	if accepted && middleware.GetOperationName(ctx) == "GetObject" {
		return out, metadata, nil
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxAnswer))
	response.Body.Close()
	body = regexp.MustCompile(`<LastModified>[^<]*</LastModified>`).ReplaceAll(body, nil)
	response.Body = io.NopCloser(bytes.NewReader(body))
	if accepted && err != nil {
		return out, metadata, &smithyhttp.RequestSendError{Err: err}
	}
	return out, metadata, nil
}

// withQuery adds a query parameter that the SDK does not know, unless value is "".
func withQuery(name, value string) func(*s3.Options) { return s3.WithAPIOptions(setQuery(name, value)) }

// setQuery returns a step that sets a query parameter, or removes it if value is "".
func setQuery(name, value string) func(*middleware.Stack) error {
	step := func(ctx context.Context, in middleware.BuildInput, next middleware.BuildHandler) (middleware.BuildOutput, middleware.Metadata, error) {
		url := in.Request.(*smithyhttp.Request).URL
		query := url.Query()
		query.Del(name)
		if value != "" {
			query.Set(name, value)
		}
		url.RawQuery = query.Encode()
		return next.HandleBuild(ctx, in)
	}
	return func(stack *middleware.Stack) error {
		return stack.Build.Add(middleware.BuildMiddlewareFunc(name, step), middleware.After)
	}
}

// currentCredentials renews the credentials and returns them. If that fails, it returns the previous credentials. If
// those have expired, the S3 service says so in its answer.
func (b *bucket) currentCredentials(ctx context.Context) (aws.Credentials, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	if renewed, err := b.source.Retrieve(ctx); err == nil {
		b.credentials = renewed
	}
	b.rememberSecrets(b.credentials)
	return b.credentials, nil
}

// rememberSecrets adds credentials to those that redact removes from error messages.
func (b *bucket) rememberSecrets(c aws.Credentials) {
	for _, secret := range []string{c.SessionToken, c.SecretAccessKey, c.AccessKeyID} {
		if secret != "" && !slices.Contains(b.secrets, secret) {
			b.secrets = append(b.secrets, secret)
		}
	}
}
