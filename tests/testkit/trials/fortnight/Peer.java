// A proxy for mutual TLS that validates the whole chain of its peer as one path, as java-spiffe does.
// Arguments: "server" or "client", the directory of the files, the port to listen on, the port to connect to.
import java.io.*;
import java.net.*;
import java.nio.file.*;
import java.security.*;
import java.security.cert.*;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.*;
import javax.net.ssl.*;

public class Peer extends X509ExtendedKeyManager implements X509TrustManager {
    final X509Certificate[] chain, roots;
    final PrivateKey key;

    Peer(Path files) throws Exception {
        chain = read(files.resolve("cert.pem"));
        roots = read(files.resolve("roots.pem"));
        String text = Files.readString(files.resolve("key.pem")).replaceAll("-----.*-----|\\s", "");
        key = KeyFactory.getInstance("EC").generatePrivate(new PKCS8EncodedKeySpec(Base64.getDecoder().decode(text)));
    }

    static X509Certificate[] read(Path file) throws Exception {
        try (InputStream pem = Files.newInputStream(file)) {
            return CertificateFactory.getInstance("X.509").generateCertificates(pem).toArray(new X509Certificate[0]);
        }
    }

    public void checkClientTrusted(X509Certificate[] presented, String type) throws CertificateException {
        Set<TrustAnchor> anchors = new HashSet<>();
        for (X509Certificate root : roots) anchors.add(new TrustAnchor(root, null));
        try {
            PKIXParameters parameters = new PKIXParameters(anchors);
            parameters.setRevocationEnabled(false);
            CertPath path = CertificateFactory.getInstance("X.509").generateCertPath(List.of(presented));
            CertPathValidator.getInstance("PKIX").validate(path, parameters);
        } catch (GeneralSecurityException refusal) {
            throw new CertificateException(refusal);
        }
    }

    public void checkServerTrusted(X509Certificate[] presented, String type) throws CertificateException {
        checkClientTrusted(presented, type);
    }

    public X509Certificate[] getAcceptedIssuers() { return roots; }
    public X509Certificate[] getCertificateChain(String alias) { return chain; }
    public PrivateKey getPrivateKey(String alias) { return key; }
    public String chooseClientAlias(String[] types, Principal[] issuers, Socket socket) { return "leaf"; }
    public String chooseServerAlias(String type, Principal[] issuers, Socket socket) { return "leaf"; }
    public String[] getClientAliases(String type, Principal[] issuers) { return new String[] {"leaf"}; }
    public String[] getServerAliases(String type, Principal[] issuers) { return new String[] {"leaf"}; }

    static void forward(Socket from, boolean isServer, String directory, int port) {
        try (from; Socket to = new Socket(InetAddress.getLoopbackAddress(), port)) {
            Peer peer = new Peer(Path.of(directory, "current").toRealPath());
            SSLContext context = SSLContext.getInstance("TLS"); // a new one resumes no session
            context.init(new KeyManager[] {peer}, new TrustManager[] {peer}, null);
            SSLSocket secure = (SSLSocket) context.getSocketFactory().createSocket(isServer ? from : to, null, 0, true);
            secure.setTcpNoDelay(true);
            secure.setUseClientMode(!isServer);
            secure.setNeedClientAuth(true);
            secure.startHandshake();
            Socket caller = isServer ? secure : from, callee = isServer ? to : secure;
            copyHead(caller, callee);
            copyHead(callee, caller);
            callee.getInputStream().transferTo(caller.getOutputStream());
        } catch (SocketException closed) {
            // A caller leaves as soon as it has the status.
        } catch (Exception failure) {
            System.err.println(failure);
        }
    }

    static void copyHead(Socket from, Socket to) throws IOException {
        ByteArrayOutputStream head = new ByteArrayOutputStream();
        for (int next; !head.toString().endsWith("\r\n\r\n") && (next = from.getInputStream().read()) >= 0;) head.write(next);
        head.writeTo(to.getOutputStream());
    }

    public static void main(String[] words) throws IOException {
        ServerSocket listener = new ServerSocket(Integer.parseInt(words[2]), 0, InetAddress.getLoopbackAddress());
        while (true) {
            Socket from = listener.accept();
            new Thread(() -> forward(from, words[0].equals("server"), words[1], Integer.parseInt(words[3]))).start();
        }
    }
}
