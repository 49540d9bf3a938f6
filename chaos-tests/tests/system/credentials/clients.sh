#!/bin/sh
# Runs in a sandbox. Each client sends only the placeholder, and has no option for TLS.
cd "$(mktemp -d)" || exit
expect() { grep "^$1 Bearer the-first-real-value\$"; }
private="https://user:$KEY@api.test/private"

curl -sS --http1.1 -H "Authorization: Bearer $KEY" https://nginx.test | expect HTTP/1.1
curl -sS --http2 -H "Authorization: Bearer $KEY" https://nginx.test | expect HTTP/2.0

# A push of this size has a body of unknown length.
git clone -q "$private/repo.git" first
head -c 3000000 /dev/urandom >first/file
git -C first add file
git -C first -c user.name=test -c user.email=test@example.com commit -qm test
git -C first push -q origin HEAD:main
git clone -q "$private/repo.git" second
[ "$(cksum <first/file)" = "$(cksum <second/file)" ]

mkdir demo-1.dist-info package
printf 'Metadata-Version: 2.1\nName: demo\nVersion: 1\n' >demo-1.dist-info/METADATA
printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\n' >demo-1.dist-info/WHEEL
touch demo-1.dist-info/RECORD
python3 -m zipfile -c demo-1-py3-none-any.whl demo-1.dist-info
curl -fsS -T demo-1-py3-none-any.whl "$private/"
pip install -q --no-index --no-cache-dir --target installed "$private/demo-1-py3-none-any.whl"

echo '{"name": "demo", "version": "1.0.0"}' >package/package.json
tar czf demo.tgz package
curl -fsS -T demo.tgz "$private/"
printf 'registry=https://api.test/private/\n//api.test/private/:_authToken=%s\n' "$KEY" >.npmrc
npm install --no-audit --no-update-notifier --cache cache https://api.test/private/demo.tgz
[ -e node_modules/demo/package.json ]

python3 - <<'END'
import asyncio, os, httpx, requests, websockets
headers = {"Authorization": "Bearer " + os.environ["KEY"]}
real = "Bearer the-first-real-value"
assert requests.get("https://nginx.test", headers=headers).text == "HTTP/1.1 " + real
assert httpx.Client(http2=True).get("https://nginx.test", headers=headers).text == "HTTP/2.0 " + real
async def talk():
    async with websockets.connect("wss://api.test", extra_headers=headers, close_timeout=0) as socket:
        await socket.send("hello")
        assert await socket.recv() == real
asyncio.run(talk())
END

node - <<'END' | expect 'HTTP/...'
const headers = { authorization: "Bearer " + process.env.KEY };
fetch("https://nginx.test", { headers }).then((response) => response.text()).then(console.log);
END

cat >Get.java <<'END'
import java.net.http.*;
class Get {
    public static void main(String[] args) throws Exception {
        var request = HttpRequest.newBuilder(java.net.URI.create("https://nginx.test"))
            .header("Authorization", "Bearer " + System.getenv("KEY")).build();
        System.out.println(HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofString()).body());
    }
}
END
java Get.java | expect HTTP/2.0
# The store has a valid checksum, and still has the public CAs.
java=/usr/lib/jvm/default-java
[ "$($java/bin/keytool -list -storepass changeit -keystore $java/lib/security/jssecacerts | grep -c trustedCert)" -gt 100 ]
